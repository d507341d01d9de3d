//! Opens the ZIP archive of a workbook within the query's limits. The library unpacks without a limit, stops before
//! a part's checksum, and cannot be interrupted. So every part is first unpacked here, and the library gets a
//! reader that fails once the query has ended or has exceeded its memory.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

use calamine::{Reader, Xlsx, XlsxError};
use datafusion::execution::memory_pool::MemoryReservation;
use zip::ZipArchive;

use super::COMPOUND_MAGIC;
use crate::error::{QueryError, Result};
use crate::ingest::invalid;
use crate::ingest::spool::{BUFFER_BYTES, Spool, disk_error, reservation};
use crate::ingest::upload::{Stop, too_large};

/// Packed bytes between two checks. They unpack to at most a thousand times as many.
const READ_BYTES_MAX: usize = 256;
/// The parts that the library keeps in memory, with an estimate of what each of their bytes takes there.
const KEPT_PARTS: [(&str, u64); 2] = [("sharedstrings.xml", 2), ("styles.xml", 8)];
const SAVE_AS: &str = "save it as an Excel workbook (.xlsx) or as CSV";

/// An open workbook.
pub(crate) struct Package<'a> {
    pub book: Xlsx<Guarded<'a>>,
    pub file: &'a Spool,
    /// `query.upload_bytes`.
    pub bytes_max: u64,
    /// Whether the writer left the calculation of formulas to the next program that opens the file.
    pub awaits_calculation: bool,
    _memory: MemoryReservation,
}

impl<'a> Package<'a> {
    pub(crate) fn open(file: &'a Spool, bytes_max: u64, stop: &'a Stop) -> Result<Self> {
        if file.start()?.starts_with(COMPOUND_MAGIC) {
            return Err(invalid(match Xlsx::new(Guarded::new(file, stop)?) {
                Err(XlsxError::Password) => {
                    "the Excel workbook is encrypted; save it without a password".to_owned()
                }
                _ => format!("the file has the format of Excel 97-2003 (.xls); {SAVE_AS}"),
            }));
        }
        let memory = reservation(&file.runtime, "the workbook's strings and styles");
        let awaits_calculation = verify(Guarded::new(file, stop)?, bytes_max, &memory)?;
        let book = Xlsx::new(Guarded::new(file, stop)?).map_err(unreadable)?;
        Ok(Self { book, file, bytes_max, awaits_calculation, _memory: memory })
    }
}

/// Checks the kind, size and checksums of the archive, and reserves the memory to open it.
/// Returns [`Package::awaits_calculation`].
fn verify(reader: Guarded, bytes_max: u64, memory: &MemoryReservation) -> Result<bool> {
    let mut archive = ZipArchive::new(reader).map_err(unreadable)?;
    let has_part = |end: &str| {
        archive.file_names().flatten().any(|name| name.to_ascii_lowercase().ends_with(end))
    };
    if has_part("workbook.bin") {
        return Err(invalid(format!("the file is a binary Excel workbook (.xlsb); {SAVE_AS}")));
    }
    if has_part("mimetype") && has_part("content.xml") {
        return Err(invalid(format!("the file is an OpenDocument file (.ods); {SAVE_AS}")));
    }
    if !has_part(".rels") || has_part("word/document.xml") || has_part("ppt/presentation.xml") {
        return Err(invalid("the file is a ZIP archive but not an Excel workbook; unpack it"));
    }
    let exceeded = || too_large("the unpacked workbook", bytes_max);
    let (mut room, mut awaits_calculation) = (bytes_max, false);
    for index in 0..archive.len() {
        let part = archive.by_index(index).map_err(unreadable)?;
        if part.size() > room {
            return Err(exceeded());
        }
        let name = part.name().map_err(unreadable)?.to_ascii_lowercase();
        // The stated size may be false.
        let (mut part, mut start) = (part.take(room.saturating_add(1)), Vec::new());
        if name.ends_with("workbook.xml") {
            part.by_ref().take(BUFFER_BYTES).read_to_end(&mut start).map_err(unreadable)?;
            awaits_calculation |= String::from_utf8_lossy(&start).contains("fullCalcOnLoad=\"1\"");
        }
        io::copy(&mut part, &mut io::sink()).map_err(unreadable)?;
        let left = part.limit().checked_sub(1).ok_or_else(exceeded)?;
        if let Some((_, factor)) = KEPT_PARTS.into_iter().find(|(end, _)| name.ends_with(*end)) {
            memory.try_grow(((room - left) * factor) as usize)?;
        }
        room = left;
    }
    Ok(awaits_calculation)
}

pub(crate) fn unreadable(cause: impl Display) -> QueryError {
    invalid(format!("the Excel workbook is truncated or damaged ({cause}); save and send it again"))
}

/// Reads a temporary file while the query may go on. Readers of one file share its position.
pub(crate) struct Guarded<'a> {
    file: BufReader<&'a File>,
    stop: &'a Stop,
}

impl<'a> Guarded<'a> {
    fn new(spool: &'a Spool, stop: &'a Stop) -> Result<Self> {
        let mut file = BufReader::new(&*spool.file);
        file.rewind().map_err(disk_error)?;
        Ok(Self { file, stop })
    }
}

impl Read for Guarded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check().and_then(|()| crate::memory::check()).map_err(io::Error::other)?;
        let length = buffer.len().min(READ_BYTES_MAX);
        self.file.read(&mut buffer[..length])
    }
}

impl Seek for Guarded<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
