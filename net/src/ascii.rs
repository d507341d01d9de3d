//! Splitting at ASCII separators. The standard library's searchers handle any character, and setting one up costs
//! more than searching a header does.

/// As `str::split_once`.
#[inline]
pub(crate) fn split_once(text: &str, separator: u8) -> Option<(&str, &str)> {
    memchr::memchr(separator, text.as_bytes()).map(|at| (&text[..at], &text[at + 1..]))
}

/// As `str::rsplit_once`.
#[inline]
pub(crate) fn rsplit_once(text: &str, separator: u8) -> Option<(&str, &str)> {
    memchr::memrchr(separator, text.as_bytes()).map(|at| (&text[..at], &text[at + 1..]))
}

/// As `str::split`.
#[inline]
pub(crate) fn split(text: &str, separator: u8) -> impl Iterator<Item = &str> + Clone {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((piece, after)) = split_once(text, separator) else { return Some(text) };
        rest = Some(after);
        Some(piece)
    })
}

/// Whether two header names are equal; quickest where their case is too.
#[inline]
pub(crate) fn same_name(one: &[u8], other: &[u8]) -> bool {
    one == other || one.eq_ignore_ascii_case(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn text_is_split_as_the_standard_library_does(text in "[aé;]{0,40}") {
            assert_eq!(split_once(&text, b';'), text.split_once(';'));
            assert_eq!(rsplit_once(&text, b';'), text.rsplit_once(';'));
            assert!(split(&text, b';').eq(text.split(';')));
        }
    }
}
