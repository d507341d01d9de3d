//! Finds the encoding of a text file and converts it to UTF-8.
//! No byte is ever replaced: a file that is not valid in its encoding is refused with the line.

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::binary::refuse_binary;
use super::options::Options;
use super::spool::{BUFFER_BYTES, Spool, SpoolWriter};
use super::upload::{Stop, blocking};
use super::{Detected, invalid};
use crate::error::{QueryError, Result};

/// Bytes that Windows-1252 leaves undefined, and two that are rare in it but common in DOS
/// code pages and Shift JIS.
const NOT_WESTERN: &[u8] = b"\x81\x8d\x8f\x90\x9d\x82\x83";

/// The file as valid UTF-8. A byte order mark takes precedence over the option.
pub(crate) async fn to_utf8(
    mut file: Spool,
    options: &Options,
    detected: &mut Detected,
) -> Result<Spool> {
    let (start, given, options) = (file.start()?, options.encoding, options.clone());
    let marked = Encoding::for_bom(&start);
    file.offset = marked.map_or(0, |(_, length)| length as u64);
    let known = marked.map(|(encoding, _)| encoding).or(given).or_else(|| unmarked_utf16(&start));

    let (source, for_source) = (file.clone(), options.clone());
    let encoding = match known {
        Some(encoding) if encoding != UTF_8 => encoding,
        _ => {
            let examine = move |stop: &Stop| {
                refuse_binary(&source, &for_source, stop)?;
                utf8_or_western(&source, known.is_none(), stop)
            };
            blocking(examine).await?
        }
    };
    detected.encoding = Some(encoding.name().to_ascii_lowercase());
    if encoding == UTF_8 {
        return Ok(file);
    }
    if known.is_none() {
        let note = "the file is not UTF-8 and was read as Windows-1252; if letters look wrong, \
                    name its encoding with the option encoding";
        detected.notes.push(note.to_owned());
    }
    blocking(move |stop| {
        let mut converted = SpoolWriter::new(&file.runtime)?;
        let malformed_line = decode(&file, encoding, stop, |text| converted.write(text))?;
        let converted = converted.finish()?;
        refuse_binary(&converted, &options, stop)?;
        malformed_line.map_or(Ok(converted), |line| Err(malformed(line, encoding)))
    })
    .await
}

/// Delimiters, digits and line breaks are ASCII, so UTF-16 shows as zeros in every second byte.
fn unmarked_utf16(start: &[u8]) -> Option<&'static Encoding> {
    let zeros = |first| start.iter().skip(first).step_by(2).filter(|byte| **byte == 0).count();
    let (even, odd) = (zeros(0), zeros(1));
    let is_utf16 = even.abs_diff(odd) * 8 > start.len();
    is_utf16.then_some(if odd > even { UTF_16LE } else { UTF_16BE })
}

fn utf8_or_western(file: &Spool, may_guess: bool, stop: &Stop) -> Result<&'static Encoding> {
    match decode(file, UTF_8, stop, |_| Ok(()))? {
        None => Ok(UTF_8),
        Some(_) if may_guess && looks_western(file, stop)? => Ok(WINDOWS_1252),
        Some(line) => Err(malformed(line, UTF_8)),
    }
}

/// Passes the file to `sink` as UTF-8. Returns the line of the first malformed byte, if any.
fn decode(
    file: &Spool,
    encoding: &'static Encoding,
    stop: &Stop,
    mut sink: impl FnMut(&[u8]) -> Result<()>,
) -> Result<Option<u64>> {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let mut text = vec![0; BUFFER_BYTES as usize];
    let (mut offset, mut line) = (file.offset, 1);
    loop {
        stop.check()?;
        let bytes = file.read(offset, BUFFER_BYTES)?;
        let last = offset + bytes.len() as u64 >= file.length;
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(&bytes, &mut text, last);
        offset += read as u64;
        line += memchr::memchr_iter(b'\n', &text[..written]).count() as u64;
        sink(&text[..written])?;
        match result {
            DecoderResult::Malformed(..) => return Ok(Some(line)),
            DecoderResult::InputEmpty if last => return Ok(None),
            _ => {}
        }
    }
}

/// Any bytes are valid Windows-1252, so it is assumed only if accented letters stand among ASCII
/// ones. Other scripts give long runs of high bytes, and damaged UTF-8 still has valid sequences.
fn looks_western(file: &Spool, stop: &Stop) -> Result<bool> {
    let (mut high, mut in_long_runs) = (0, 0);
    for offset in (0..file.length).step_by(BUFFER_BYTES as usize) {
        stop.check()?;
        let bytes = file.read(offset, BUFFER_BYTES)?;
        if bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii()) {
            return Ok(false);
        }
        for run in bytes.split(u8::is_ascii).filter(|run| !run.is_empty()) {
            if run.iter().any(|byte| NOT_WESTERN.contains(byte)) {
                return Ok(false);
            }
            high += run.len();
            in_long_runs += if run.len() > 2 { run.len() } else { 0 };
        }
    }
    Ok(in_long_runs * 2 <= high)
}

fn malformed(line: u64, encoding: &'static Encoding) -> QueryError {
    invalid(format!(
        "line {line} is not valid {}; save the file as UTF-8, or name its encoding with the option \
         encoding, such as windows-1252, windows-1251 or shift_jis",
        encoding.name()
    ))
    .at(line, 1)
}
