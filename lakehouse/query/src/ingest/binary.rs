//! Recognises files that are not CSV or JSON, so that none of them is read as text.
//! Well-known formats are named by their first bytes. Any other binary file shows by its control characters.

use memchr::memchr;

use super::invalid;
use super::options::Options;
use super::spool::{BUFFER_BYTES, Spool};
use super::upload::Stop;
use crate::error::Result;

/// Bytes in which control characters are counted.
const SAMPLE_BYTES: usize = 64 << 10;
/// Text has a stray control character now and then. One in ten random bytes is one.
const BYTES_PER_CONTROL_CHARACTER_MIN: usize = 50;

const CONVERT: &str = "convert it to CSV, JSON or Parquet";
const UNPACK: &str = "send it plain or gzipped";
const AS_UTF_8: &str = "save it as UTF-8";

/// The first bytes of files that are often sent by mistake, what they are, and what to do about them.
const FOREIGN: &[(&[u8], &str, &str)] = &[
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", UNPACK),
    (b"\xfd7zXZ\0", "compressed with xz", UNPACK),
    (b"BZh91AY", "compressed with bzip2", UNPACK),
    (b"\x04\x22\x4d\x18", "compressed with LZ4", UNPACK),
    (b"\x1f\x8b", "gzipped twice", "send it plain or gzipped once"),
    (b"\xff\xfe\0\0", "encoded as UTF-32", AS_UTF_8),
    (b"\0\0\xfe\xff", "encoded as UTF-32", AS_UTF_8),
    (b"PARE\x15", "encrypted Parquet", "decrypt it"),
    (b"ARROW1\0", "an Arrow or Feather file", CONVERT),
    (b"Obj\x01", "an Avro file", CONVERT),
    (b"SQLite format 3\0", "an SQLite database", CONVERT),
    (b"%PDF-", "a PDF document", CONVERT),
    (b"{\\rtf", "a rich text document", "save it as plain text"),
    (b"<?xml", "XML", CONVERT),
    (b"<!DOCTYPE", "a web page", CONVERT),
    (b"<!doctype", "a web page", CONVERT),
    (b"<html", "a web page", CONVERT),
];

/// Fails for the first bytes of a format that cannot be loaded.
pub(crate) fn refuse_foreign(start: &[u8]) -> Result<()> {
    match FOREIGN.iter().find(|(magic, ..)| start.starts_with(magic)) {
        Some((_, format, advice)) => Err(invalid(format!("the file is {format}; {advice}"))),
        None => Ok(()),
    }
}

/// Fails unless the file is text in an encoding that extends ASCII. A delimiter that is a control
/// character, as in Hive's files, allows all of them but zero. A stray zero needs a given encoding.
pub(crate) fn refuse_binary(file: &Spool, options: &Options, stop: &Stop) -> Result<()> {
    let sample = file.read(file.offset, SAMPLE_BYTES as u64)?;
    let count = sample.iter().filter(|byte| is_control(**byte)).count();
    let is_dense = count > 1 && count * BYTES_PER_CONTROL_CHARACTER_MIN > sample.len();
    if is_dense && (sample.contains(&0) || !options.delimiter.is_some_and(is_control)) {
        return Err(invalid(format!(
            "the file is binary, not text; {CONVERT}, or give the option delimiter if control \
             characters separate its fields"
        )));
    }
    if options.encoding.is_some() {
        return Ok(());
    }
    for offset in (file.offset..file.length).step_by(BUFFER_BYTES as usize) {
        stop.check()?;
        if let Some(distance) = memchr(0, &file.read(offset, BUFFER_BYTES)?) {
            return Err(invalid(format!(
                "the file is binary or damaged, as it has a zero byte at offset {}; if it is \
                 text all the same, name its encoding with the option encoding",
                offset + distance as u64
            )));
        }
    }
    Ok(())
}

/// Not counting white space, DOS's end of file, and the escape of terminals and ISO 2022.
fn is_control(byte: u8) -> bool {
    byte < b' ' && !matches!(byte, b'\t'..=b'\r' | 0x1a | 0x1b)
}
