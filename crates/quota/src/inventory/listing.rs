//! A resumable, paginated listing of one S3 bucket.
//!
//! Each page is summed before the next is requested, so only one key of each page stays in memory.
//! After an error, the listing can resume from the last full page.

use super::bucket::{Pages, RequestError};
use super::reason::ListingError;
use holdfast_core::reasons::Reason;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::inventory::{CompletedListing, ListingAccumulator, Scope, Sum};
use holdfast_s3::listing::Cursor;
use jiff::Timestamp;

/// A listing in progress.
#[derive(Debug, Clone)]
pub struct Listing {
    accumulator: ListingAccumulator,
    prefix: String,
    pub started_at: Timestamp,
    /// The last key that was seen.
    pub last_key: Option<String>,
    cursor: Cursor,
}

/// Whether more pages remain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageOutcome {
    /// Another page follows.
    More,
    /// The last page was read.
    End,
}

impl Listing {
    /// Prepares a listing without sending a request.
    #[must_use]
    pub fn begin(ledger: &Ledger, scope: Scope, started_at: Timestamp) -> Self {
        Self {
            prefix: scope.prefix.clone(),
            accumulator: ListingAccumulator::begin(ledger, scope, started_at),
            started_at,
            last_key: None,
            cursor: Cursor::default(),
        }
    }

    /// Reads one page.
    ///
    /// # Errors
    ///
    /// [`Reason::OperationFailed`] if the request fails or the response is invalid. The listing is then unchanged.
    pub async fn read_page(&mut self, pages: &impl Pages) -> Result<PageOutcome, ListingError> {
        let failed = |message: String| ListingError::new(Reason::OperationFailed, message);
        let cannot_list = |error: RequestError| failed(format!("cannot list the bucket: {error}"));
        let page = pages
            .page(&self.prefix, self.cursor.token.clone())
            .await
            .map_err(cannot_list)?;

        let mut keys = page.objects.iter().map(|object| &object.key);
        if let Some(key) = keys.find(|key| !self.is_in_prefix(key)) {
            return Err(failed(format!(
                "cannot list the bucket: the S3 server returned the key {key:?}, which is outside \
                 spec.prefix"
            )));
        }

        let last_key = page.objects.last().map(|object| object.key.as_str());
        self.cursor
            .advance(last_key, page.next)
            .map_err(|fault| cannot_list(fault.into()))?;

        for object in &page.objects {
            self.accumulator
                .object(&object.key, object.bytes, object.modified);
        }
        if let Some(last) = page.objects.last() {
            self.last_key = Some(last.key.clone());
        }

        Ok(if self.cursor.token.is_some() {
            PageOutcome::More
        } else {
            PageOutcome::End
        })
    }

    fn is_in_prefix(&self, key: &str) -> bool {
        // Some servers return the directory marker of the prefix without its trailing slash.
        key.starts_with(&self.prefix) || key == self.prefix.trim_end_matches('/')
    }

    /// Objects and bytes so far.
    #[must_use]
    pub fn progress(&self) -> Sum {
        self.accumulator.progress()
    }

    /// Completes the listing. Call only after [`PageOutcome::End`].
    #[must_use]
    pub fn finish(self, completed_at: Timestamp) -> CompletedListing {
        self.accumulator.finish(completed_at)
    }
}
