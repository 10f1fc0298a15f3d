//! Forwards rustic's count of the bytes that a backup has processed.

use crate::ProgressCounter;
use rustic_core::{Progress, ProgressBars, ProgressType, RusticProgress};

#[derive(Debug, Clone)]
pub(super) struct ByteProgress(pub(super) ProgressCounter);

impl ProgressBars for ByteProgress {
    fn progress(&self, progress_type: ProgressType, _prefix: &str) -> Progress {
        match progress_type {
            ProgressType::Bytes => Progress::new(self.clone()),
            ProgressType::Spinner | ProgressType::Counter => Progress::hidden(),
        }
    }
}

impl RusticProgress for ByteProgress {
    fn is_hidden(&self) -> bool {
        false
    }
    fn set_length(&self, len: u64) {
        self.0.add_total(len);
    }
    fn set_title(&self, _title: &str) {}
    fn inc(&self, inc: u64) {
        self.0.add(inc);
    }
    fn finish(&self) {}
}
