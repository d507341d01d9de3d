//! Tests of finding the end of a file, however the input is split.

use proptest::prelude::*;

use super::*;

const SIX: LengthRange = LengthRange { bytes_min: 3, bytes_max: 6 };

/// Extracts the file from a form that arrives in `pieces`.
fn extract(pieces: &[&[u8]], before: usize, range: LengthRange) -> Result<Vec<u8>, FileError> {
    let mut file = FormFile::new("bound", before, range);
    let mut bytes = Vec::new();
    for piece in pieces {
        file.pass(piece, &mut bytes)?;
    }
    file.finish()?;
    Ok(bytes)
}

fn whole(text: &str) -> Result<Vec<u8>, FileError> {
    extract(&[text.as_bytes()], 0, LengthRange::ANY)
}

#[test]
fn a_file_ends_at_its_delimiter() {
    for (text, file) in [
        ("abc\r\n--bound--\r\n", "abc"),
        ("abc\r\n--bound--", "abc"),
        ("\r\n--bound--", ""),
        ("abc\r\n\r\n--bound--", "abc\r\n"),
        ("abc\n--bound--\r\r\n--bound--", "abc\n--bound--\r"),
        (
            "abc\r\n--boun\r\n--bound\r\nContent-Disposition: x\r\n\r\nSend\r\n--bound--",
            "abc\r\n--boun",
        ),
    ] {
        assert_eq!(whole(text).as_deref(), Ok(file.as_bytes()), "{text:?}");
    }
    assert_eq!(extract(&[b"hea", b"dabc\r\n--bou", b"nd--"], 4, SIX).as_deref(), Ok(&b"abc"[..]));
}

#[test]
fn a_file_with_an_ambiguous_end_is_rejected() {
    for text in [
        "",
        "abc",
        "abc\r\n--bound",
        "abc\r\n--bound-",
        "abc\r\n--boundary--\r\n",
        "abc\r\n--bound \r\n",
        "--bound--\r\n",
        "--bound\r\nabc\r\n--bound--",
    ] {
        assert_eq!(whole(text), Err(FileError::Malformed), "{text:?}");
    }
}

#[test]
fn a_file_outside_the_length_range_is_rejected() {
    let of = |count: usize| {
        let text = format!("{}\r\n--bound--", "x".repeat(count));
        extract(&[text.as_bytes()], 0, SIX).map(|file| file.len())
    };
    assert_eq!(of(2), Err(FileError::TooSmall(2, SIX)));
    assert_eq!((of(3), of(6)), (Ok(3), Ok(6)));
    assert!(matches!(of(7), Err(FileError::TooLarge(7.., SIX))));
    let mut begun = FormFile::new("bound", 0, SIX);
    let long = begun.pass(&[b'x'; 100], &mut Vec::new());
    assert!(matches!(long, Err(FileError::TooLarge(..))), "long before its end");
    assert_eq!(S3Error::from(FileError::TooSmall(2, SIX)).code, Code::EntityTooSmall);
    assert_eq!(S3Error::from(FileError::TooLarge(7, SIX)).code, Code::EntityTooLarge);
}

#[test]
fn a_short_file_is_detected_from_the_remaining_length() {
    let file = FormFile::new("bound", 0, SIX);
    let end = "\r\n--bound--".len() as u64;
    assert_eq!(file.check_rest(end + 2), Err(FileError::TooSmall(2, SIX)));
    assert_eq!((file.check_rest(end + 3), file.check_rest(end + 100)), (Ok(()), Ok(())));
}

#[test]
fn bytes_after_the_file_are_limited() {
    let of = |count: u64| {
        let text = format!("abc\r\n--bound--{}", " ".repeat(count as usize - 2));
        extract(&[&text.as_bytes()[..20], &text.as_bytes()[20..]], 0, LengthRange::ANY)
    };
    assert_eq!(of(AFTER_FILE_BYTES_MAX).as_deref(), Ok(&b"abc"[..]));
    assert_eq!(of(AFTER_FILE_BYTES_MAX + 1), Err(FileError::Malformed));
}

proptest! {
    #[test]
    fn the_file_is_the_same_for_any_split(
        content in "[\r\n\\-bound]{0,60}",
        before in 0..9_usize,
        cuts in proptest::collection::vec(0..100_usize, 0..6),
    ) {
        let text = format!("{}{content}\r\n--bound--\r\n", "h".repeat(before));
        let uncut = extract(&[text.as_bytes()], before, LengthRange::ANY);
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(text.len())).collect();
        cuts.extend([0, text.len()]);
        cuts.sort_unstable();
        let pieces: Vec<&[u8]> =
            cuts.windows(2).map(|pair| &text.as_bytes()[pair[0]..pair[1]]).collect();
        let cut = extract(&pieces, before, LengthRange::ANY);
        prop_assert_eq!(&cut, &uncut);
        if !format!("\r\n{content}\r\n").contains("\r\n--bound") {
            prop_assert_eq!(uncut.as_deref(), Ok(content.as_bytes()));
        }
    }
}
