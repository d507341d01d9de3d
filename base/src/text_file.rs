//! Reads the text files that operators write: configuration, secrets, tokens and PEM.
//! A byte order mark and CRLF line ends make no difference. Errors never quote the content.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::KIB;

const BYTE_ORDER_MARK: char = '\u{feff}';
/// The largest file that holds one secret or token.
const SECRET_BYTES_MAX: u64 = 64 * KIB;

/// Reads a file of at most `bytes_max` bytes and decodes it with [`decode_text`].
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(invalid(format!("it is longer than {bytes_max} bytes")));
    }
    decode_text(&bytes)
}

/// Reads a file that holds one secret or token, without trailing white space.
pub fn read_secret_text(path: &Path) -> io::Result<String> {
    Ok(read_text(path, SECRET_BYTES_MAX)?.trim_ascii_end().to_owned())
}

/// Decodes UTF-8, removes byte order marks and turns CRLF into LF. Fails for any other encoding.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let text = decode_text_lossy(bytes)?;
    let Err(error) = str::from_utf8(bytes) else { return Ok(text) };
    let line = bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1;
    Err(invalid(format!("line {line} is not valid UTF-8; save it as UTF-8")))
}

/// Like [`decode_text`], but replaces invalid bytes. For ASCII formats, whose comments may be in any 8-bit encoding.
pub fn decode_text_lossy(bytes: &[u8]) -> io::Result<String> {
    if is_utf16(bytes) {
        return Err(invalid("it is encoded as UTF-16; save it as UTF-8".to_owned()));
    }
    let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
    // Concatenated files, such as a certificate chain, have a mark at the start of each part.
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect())
}

/// Without a byte order mark, UTF-16 shows as a zero in nearly every second byte.
fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        || bytes.iter().filter(|byte| **byte == 0).count() * 3 > bytes.len()
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn other_encodings_are_named_and_not_quoted() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for bytes in [utf16("\u{feff}hush"), utf16("hush"), b"\xfe\xff\0h".to_vec()] {
            let error = decode_text_lossy(&bytes).unwrap_err().to_string();
            assert_eq!(error, "it is encoded as UTF-16; save it as UTF-8");
        }
        let error = decode_text(b"hush\n# caf\xe9\n").unwrap_err().to_string();
        assert_eq!(error, "line 2 is not valid UTF-8; save it as UTF-8");
        assert!(decode_text_lossy(b"# caf\xe9\n").is_ok());
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_text(Path::new("/dev/zero"), 16).unwrap_err();
        assert_eq!(error.to_string(), "it is longer than 16 bytes");
    }

    proptest! {
        #[test]
        fn files_saved_on_windows_read_the_same_even_when_concatenated(text in "([ -~é]{0,9}\n){0,4}") {
            let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            prop_assert_eq!(decode_text(saved.repeat(2).as_bytes()).unwrap(), text.repeat(2));
        }

        #[test]
        fn no_bytes_panic(bytes: Vec<u8>) {
            let _ = decode_text(&bytes);
        }
    }
}
