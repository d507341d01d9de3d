//! Serialises the ledger for a file or a Puffin blob. The format is JSON lines, so that any tool
//! can read it and only one line is in memory at a time:
//!
//! 1. The name of the format.
//! 2. One line per partition: `[table, partition, time_ms, bytes, requests, [[field_id, bytes,
//!    requests], …]]`.
//! 3. The XXH3-64 of all previous lines, in hex, which detects a torn or damaged checkpoint.

use std::borrow::Cow;
use std::io::{self, BufRead, Read, Seek, Write};

use nilas_base::UnixMillis;
use xxhash_rust::xxh3::Xxh3Default;

use super::{FieldHeat, Heat, Ledger};

/// The format and its version; also the type of the Puffin blob.
pub const FORMAT: &str = "nilas-heat-v1";
/// Far above the line of a partition with the maximum number of fields.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Limits each count, so that sums stay finite.
const COUNT_MAX: f32 = u64::MAX as f32;

type Row<'a> = (Cow<'a, str>, Cow<'a, str>, u64, f32, f32, Vec<(i32, f32, f32)>);

/// Writes the heat of all tables, or of `only` one.
pub fn write(ledger: &Ledger, only: Option<&str>, out: &mut impl Write) -> io::Result<()> {
    let mut hash = Xxh3Default::new();
    let mut line = first_line().into_bytes();
    let mut put = |line: &[u8]| {
        hash.update(line);
        out.write_all(line)
    };
    put(&line)?;
    let tables = ledger.tables.iter().filter(|(name, _)| only.is_none_or(|it| it == &***name));
    for (table, partitions) in tables {
        for (partition, entry) in partitions {
            let FieldHeat { total, fields } = &entry.heat;
            let fields = fields.iter().map(|(id, it)| (*id, stored(it.bytes), stored(it.requests)));
            let (table, partition) = (Cow::from(&**table), Cow::from(&**partition));
            let (bytes, requests) = (stored(total.bytes), stored(total.requests));
            let row: Row<'_> = (table, partition, entry.at.0, bytes, requests, fields.collect());
            line.clear();
            serde_json::to_writer(&mut line, &row)?;
            line.push(b'\n');
            put(&line)?;
        }
    }
    out.write_all(last_line(&hash).as_bytes())
}

/// Adds a checkpoint's heat to a ledger, for all tables or for `only` one. A time after `now`
/// counts as `now`.
///
/// # Errors
/// `InvalidData` if the checkpoint is torn, damaged or in another format. The ledger is then
/// unchanged.
pub fn read(
    ledger: &mut Ledger,
    only: Option<&str>,
    mut from: impl BufRead + Seek,
    now: UnixMillis,
) -> io::Result<()> {
    rows(&mut from, |_, _, _, _| {})?;
    from.rewind()?;
    rows(&mut from, |table, partition, heat, at| {
        if only.is_none_or(|it| it == table) {
            ledger.add(table, partition, heat, at.min(now));
        }
    })
}

fn rows(
    from: &mut impl BufRead,
    mut take: impl FnMut(&str, &str, &FieldHeat, UnixMillis),
) -> io::Result<()> {
    let (mut hash, mut line) = (Xxh3Default::new(), String::new());
    from.take(LINE_BYTES_MAX).read_line(&mut line)?;
    if line != first_line() {
        return Err(invalid(&format!("it is not in the format {FORMAT}")));
    }
    loop {
        hash.update(line.as_bytes());
        line.clear();
        from.take(LINE_BYTES_MAX).read_line(&mut line)?;
        if !line.starts_with('[') {
            break;
        }
        let (table, partition, at, bytes, requests, mut fields): Row<'_> =
            serde_json::from_str(&line).map_err(|_| invalid("a line is damaged"))?;
        let mut sum = FieldHeat { total: heat(bytes, requests)?, fields: Vec::new() };
        fields.sort_unstable_by_key(|(id, ..)| *id);
        for (id, bytes, requests) in fields {
            *sum.field_mut(id) += heat(bytes, requests)?;
        }
        take(&table, &partition, &sum, UnixMillis(at));
    }
    if line == last_line(&hash) { Ok(()) } else { Err(invalid("its checksum is missing or wrong")) }
}

fn stored(count: f64) -> f32 {
    (count as f32).min(COUNT_MAX)
}

fn heat(bytes: f32, requests: f32) -> io::Result<Heat> {
    match [bytes, requests].iter().all(|count| (0.0..=COUNT_MAX).contains(count)) {
        true => Ok(Heat { bytes: bytes.into(), requests: requests.into() }),
        false => Err(invalid("a count is out of range")),
    }
}

fn first_line() -> String {
    format!("\"{FORMAT}\"\n")
}

fn last_line(hash: &Xxh3Default) -> String {
    format!("\"{:016x}\"\n", hash.digest())
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
