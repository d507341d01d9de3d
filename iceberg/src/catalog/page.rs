//! Pagination of lists. A repeated page token or an endless list is reported as an error.

use nilas_base::HashSet;

/// Limit on the pages of one list.
pub const PAGES_MAX: usize = 10_000;
/// A token must fit into a request head.
const TOKEN_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    token: String,
    seen: HashSet<String>,
}

impl Pages {
    /// The token of the next page. The first page has an empty token, which tells the server that
    /// the client supports pagination.
    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Advances to the token that came with a page. Returns false at the end of the list.
    pub(super) fn advance(&mut self, next: Option<String>) -> Result<bool, String> {
        let Some(next) = next.filter(|token| !token.is_empty()) else { return Ok(false) };
        if next.len() > TOKEN_BYTES_MAX {
            return Err(format!("a page token of {} bytes", next.len()));
        }
        if self.seen.len() + 1 >= PAGES_MAX {
            return Err(format!("more than {PAGES_MAX} pages"));
        }
        if !self.seen.insert(next.clone()) {
            return Err(format!("the same page token twice, after {} pages", self.seen.len() + 1));
        }
        self.token = next;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_ends_where_no_token_or_an_empty_one_comes() {
        let mut pages = Pages::default();
        assert_eq!(pages.token(), "");
        assert_eq!(pages.advance(Some("2".to_owned())), Ok(true));
        assert_eq!(pages.token(), "2");
        assert_eq!(pages.advance(None), Ok(false));
        assert_eq!(pages.advance(Some(String::new())), Ok(false));
    }

    #[test]
    fn a_repeated_token_and_an_endless_list_are_errors() {
        let mut pages = Pages::default();
        for token in ["1", "2"] {
            assert_eq!(pages.advance(Some(token.to_owned())), Ok(true));
        }
        assert!(pages.advance(Some("1".to_owned())).expect_err("seen before").contains("twice"));
        let mut endless = Pages::default();
        let turned = (0..).map(|page| endless.advance(Some(format!("{page}")))).take(PAGES_MAX);
        let errors: Vec<String> = turned.filter_map(Result::err).collect();
        assert_eq!(errors, [format!("more than {PAGES_MAX} pages")]);
    }
}
