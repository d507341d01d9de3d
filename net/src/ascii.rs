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
    split_rest(Some(text), separator)
}

/// As `split`, but an empty string yields no items.
#[inline]
pub(crate) fn split_unless_empty(text: &str, separator: u8) -> impl Iterator<Item = &str> + Clone {
    split_rest(Some(text).filter(|text| !text.is_empty()), separator)
}

#[inline]
fn split_rest(mut rest: Option<&str>, separator: u8) -> impl Iterator<Item = &str> + Clone {
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((piece, after)) = split_once(text, separator) else { return Some(text) };
        rest = Some(after);
        Some(piece)
    })
}

/// As `Iterator::all`, but sixteen bytes at a time. `predicate` must not branch, or the loop is not
/// vectorised.
#[inline(always)]
pub(crate) fn all(bytes: &[u8], predicate: impl Fn(u8) -> bool) -> bool {
    #[inline(always)]
    fn in_chunks<const N: usize>(bytes: &[u8], predicate: &impl Fn(u8) -> bool) -> Option<bool> {
        let of = |chunk: &[u8; N]| chunk.iter().fold(true, |all, byte| all & predicate(*byte));
        // The last chunk overlaps the others.
        Some(of(bytes.last_chunk()?) && bytes.as_chunks().0.iter().all(of))
    }
    in_chunks::<16>(bytes, &predicate)
        .or_else(|| in_chunks::<8>(bytes, &predicate))
        .unwrap_or_else(|| bytes.iter().all(|byte| predicate(*byte)))
}

/// Compares header names case-insensitively. Fastest when the case matches too.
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

        #[test]
        fn one_wrong_byte_is_found_anywhere(length in 0..70_usize, wrong in 0..70_usize) {
            let bytes: Vec<u8> = (0..length).map(|at| u8::from(at == wrong)).collect();
            assert_eq!(all(&bytes, |byte| byte == 0), wrong >= length);
        }
    }
}
