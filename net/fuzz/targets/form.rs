//! Fuzzes POST forms. The fields and the file must be the same whether the input arrives in one
//! piece or two, and checking the signature must not panic. The first byte selects the split.

use nilas_net::form::{
    FileError, FormFile, FormParsed, FormProof, LengthRange, boundary, parse_form,
};

pub(crate) fn run(data: &[u8]) {
    let [split, bytes @ ..] = data else { return };
    let _ = boundary(bytes);
    let whole = parse_form(bytes, "b");
    if let Ok(FormParsed::Whole(form)) = &whole {
        let proof = FormProof::of(form);
        assert_eq!(proof.access_key().is_some(), proof != FormProof::None);
        assert!(!proof.holds("a secret that signed nothing"));
        let _ = form.repeated_field();
        if let Some(offset) = form.file_offset() {
            let at = bytes.len() * usize::from(*split) / 255;
            let whole = file(&[bytes], offset);
            assert_eq!(whole, file(&[&bytes[..at], &bytes[at..]], offset));
            if let Ok(file) = whole {
                let form = bytes[offset..].to_vec();
                assert!(form.starts_with(&[&file[..], b"\r\n--b"].concat()));
            }
        }
    }
    // Later bytes must not change how a complete head is parsed.
    let part = &bytes[..bytes.len() * usize::from(*split) / 255];
    if let Ok(FormParsed::Whole(form)) = parse_form(part, "b") {
        assert_eq!(whole, Ok(FormParsed::Whole(form)));
    }
}

/// Extracts the file from a form that arrives in `pieces`.
fn file(pieces: &[&[u8]], offset: usize) -> Result<Vec<u8>, FileError> {
    let range = LengthRange { bytes_min: 1, bytes_max: 400 };
    let mut form = FormFile::new("b", offset, range);
    let mut file = Vec::new();
    for piece in pieces {
        match form.pass(piece, &mut file) {
            // The length seen when the limit is exceeded depends on the pieces.
            Err(FileError::TooLarge(_, range)) => return Err(FileError::TooLarge(0, range)),
            passed => passed?,
        }
    }
    form.finish()?;
    Ok(file)
}
