//! Decides where a listing of `ListObjectsV2` ends, also if the server would never end it.

use std::collections::HashSet;

/// A bucket with versioning answers with empty pages while it skips delete markers, about 1,000 for each page.
const MAX_EMPTY_PAGES: u32 = 10_000;

/// A part of the message of every listing that would continue for ever.
pub const ENDLESS: &str = "its listing does not end";

/// A page after which a listing can neither end nor continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPage {
    #[error("it truncated a listing without a continuation token")]
    MissingToken,
    #[error("{ENDLESS}, because it repeats a page")]
    Repeated,
    #[error("{ENDLESS} after {MAX_EMPTY_PAGES} empty pages")]
    Empty,
}

/// The token for the page after this one. `None` on the last page, where some servers send an empty or an old token.
///
/// # Errors
/// If the page is truncated and has no token.
pub fn next_token(is_truncated: bool, token: Option<String>) -> Result<Option<String>, InvalidPage> {
    if !is_truncated {
        return Ok(None);
    }
    let token = token.filter(|token| !token.is_empty());
    token.map(Some).ok_or(InvalidPage::MissingToken)
}

/// The position of one listing.
#[derive(Debug, Clone, Default)]
pub struct Cursor {
    /// The token for the next request. `None` before the first page and after the last.
    pub token: Option<String>,
    /// The last key of each page, or the token of an empty one. A server can send the same keys with ever new tokens.
    page_ends: HashSet<String>,
    empty_pages: u32,
}

impl Cursor {
    /// Moves past a page with this last key and [`next_token`].
    ///
    /// # Errors
    /// If the listing would not end. The position is then unchanged.
    pub fn advance(&mut self, last_key: Option<&str>, next: Option<String>) -> Result<(), InvalidPage> {
        let empty_pages = last_key.map_or(self.empty_pages + 1, |_| 0);
        if let Some(next) = &next {
            if empty_pages > MAX_EMPTY_PAGES {
                return Err(InvalidPage::Empty);
            }
            let end = last_key.map_or_else(|| format!("token {next}"), |key| format!("key {key}"));
            if !self.page_ends.insert(end) {
                return Err(InvalidPage::Repeated);
            }
        }

        self.empty_pages = empty_pages;
        self.token = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of pages that are accepted, and the error of the next one.
    fn follow(page: impl Fn(u32) -> (Option<String>, String)) -> (u32, InvalidPage) {
        let mut cursor = Cursor::default();
        let failure = (0..2 * MAX_EMPTY_PAGES).find_map(|number| {
            let (key, token) = page(number);
            Some((number, cursor.advance(key.as_deref(), Some(token)).err()?))
        });
        failure.expect("an error")
    }

    #[test]
    fn only_the_flag_marks_the_last_page() {
        for token in [None, Some(""), Some("old")] {
            assert_eq!(next_token(false, token.map(str::to_owned)), Ok(None));
        }
        for token in [None, Some(String::new())] {
            assert_eq!(next_token(true, token), Err(InvalidPage::MissingToken));
        }
    }

    #[test]
    fn listing_without_an_end_fails() {
        let same_keys = follow(|number| (Some("a".to_owned()), number.to_string()));
        let cycle = follow(|number| (Some((number % 3).to_string()), (number % 3).to_string()));
        let same_token = follow(|_| (None, "t".to_owned()));
        let no_keys = follow(|number| (None, number.to_string()));

        assert_eq!(same_keys, (1, InvalidPage::Repeated));
        assert_eq!(cycle, (3, InvalidPage::Repeated));
        assert_eq!(same_token, (1, InvalidPage::Repeated));
        assert_eq!(no_keys, (MAX_EMPTY_PAGES, InvalidPage::Empty));
    }

    #[test]
    fn key_resets_the_count_of_empty_pages() {
        let (accepted, _) = follow(|number| ((number == 5).then(|| "a".to_owned()), number.to_string()));
        assert_eq!(accepted, MAX_EMPTY_PAGES + 6);
    }
}
