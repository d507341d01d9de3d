//! What is requested: a data set, a mix of operations and a key distribution, or a trace.
//! Request number n depends only on the options and n, so every server and any number of
//! threads get the same requests.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::{ValueEnum, value_parser};
use nilas_base::{ByteRange, Clock, GIB, HashMap, KIB, MIB, Rng, UnixMillis};

use crate::error::{Doing, Error, Result};
use crate::load::{Destination, Job, Operation, Stream, Upload};
use crate::object::{BUCKET, random_bytes};
use crate::replay::format::{self, Format};
use crate::request::Requester;
use crate::statistic::uniform;

/// The generator holds the largest object in memory.
const OBJECT_BYTES_MAX: u64 = 4 * GIB;
const OBJECTS_MAX: u64 = 100_000_000;
/// Signed requests that a thread keeps for reuse; further ones are signed each time.
const SIGNED_MAX: usize = 1 << 14;
/// A signature is valid for fifteen minutes.
const SIGNED_AGE_MAX: Duration = Duration::from_secs(300);
/// Connections that upload or preload a data set.
const SETUP_CONNECTIONS: usize = 8;

/// How objects are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// Each with the same probability.
    Uniform,
    /// The k-th with a probability proportional to k^-s.
    Zipf,
    /// In order, range by range, and then again.
    Scan,
}

/// Options of a workload.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(next_help_heading = "Workload")]
pub struct WorkloadOptions {
    /// Operations and their weights, such as get=90,head=5,put=4,multipart=1.
    #[arg(long, default_value = "get", value_delimiter = ',', value_parser = parse_weight)]
    pub mix: Vec<(Operation, u32)>,
    /// Objects in the data set.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u64).range(1..=OBJECTS_MAX))]
    pub objects: u64,
    /// Size of each object, and of each PUT.
    #[arg(long, default_value = "64KiB", value_parser = parse_size)]
    pub size: u64,
    /// GET aligned ranges of this size instead of whole objects.
    #[arg(long, value_parser = parse_size)]
    pub range: Option<u64>,
    /// Start each range at a random byte.
    #[arg(long, requires = "range")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unaligned: bool,
    /// Sign requests in the query, as presigned URLs do, instead of in headers.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub presign: bool,
    /// Only so many objects have bytes of their own; the others repeat them, and are hard links as files.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) distinct: Option<u64>,
    /// How objects are chosen.
    #[arg(long, default_value = "uniform")]
    pub distribution: Distribution,
    /// The exponent s of the Zipf distribution.
    #[arg(long, default_value_t = 0.99, value_parser = crate::option::within(0.0, 10.0))]
    pub zipf_exponent: f64,
    /// Replay the reads of this trace in order, on generated objects of the same sizes.
    #[arg(long, conflicts_with_all = ["objects", "size", "range", "distribution", "mix"])]
    #[serde(serialize_with = "crate::option::file_name")]
    pub trace: Option<PathBuf>,
    /// The trace's format.
    #[arg(long, default_value = "nilas")]
    #[serde(skip)]
    pub trace_format: Format,
    /// Parts of a multipart upload.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=10_000))]
    pub parts: u64,
    /// Size of each part.
    #[arg(long, default_value = "5MiB", value_parser = parse_size)]
    pub part_size: u64,
    /// Seed of the request sequence.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// The bucket. All keys begin with `nilas-perf-`.
    #[arg(long, default_value = BUCKET)]
    #[serde(skip)]
    pub bucket: String,
}

fn parse_weight(text: &str) -> std::result::Result<(Operation, u32), &'static str> {
    let (name, weight) = text.split_once('=').unwrap_or((text, "1"));
    let weight = weight.parse().ok().filter(|weight| *weight > 0);
    let parsed = Operation::from_str(name, true).ok().zip(weight);
    parsed.ok_or("use get, head, put or multipart, with a positive weight such as get=90")
}

fn parse_size(text: &str) -> std::result::Result<u64, &'static str> {
    let units = [("KiB", KIB), ("MiB", MIB), ("GiB", GIB), ("", 1)];
    let bytes = units
        .iter()
        .find_map(|(name, unit)| text.strip_suffix(name)?.parse::<u64>().ok()?.checked_mul(*unit));
    let bytes = bytes.filter(|bytes| (1..=OBJECT_BYTES_MAX).contains(bytes));
    bytes.ok_or("use a size from 1 to 4GiB, such as 4096, 64KiB or 1MiB")
}

/// One operation on one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Draw {
    operation: Operation,
    /// The object's index in the data set.
    pub object: u64,
    /// Start and end of a ranged GET.
    range: Option<(u64, u64)>,
}

/// A workload, ready to be drawn from.
#[derive(Debug)]
pub struct Workload {
    /// What it was made from.
    pub options: WorkloadOptions,
    lengths: Vec<u64>,
    /// Object n is this from byte n on: all differ, and the data set takes the memory of one.
    content: Bytes,
    /// Cumulative weights of a Zipf distribution.
    cumulative: Vec<f64>,
    trace: Vec<Draw>,
}

impl Workload {
    /// Reads the trace, if any, and generates the content.
    pub fn new(options: WorkloadOptions) -> Result<Arc<Workload>> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !options.bucket.starts_with(char::is_alphanumeric)
            || !options.bucket.bytes().all(is_plain)
        {
            return Err(Error::Failed("--bucket takes a bucket's name, without a path".to_owned()));
        }
        let (lengths, trace) = match &options.trace {
            Some(path) => read_trace(path, options.trace_format)?,
            None => (vec![options.size; options.objects as usize], Vec::new()),
        };
        let has_parts = options.mix.iter().any(|(operation, _)| *operation == Operation::Multipart);
        let part_size = if has_parts { options.part_size } else { 0 };
        let longest = lengths.iter().copied().fold(part_size, u64::max);
        if longest > OBJECT_BYTES_MAX {
            return Err(Error::Failed("remove the objects above 4 GiB from the trace".to_owned()));
        }
        let content = random_bytes(&mut Rng::from_seed(0), longest as usize + lengths.len()).into();
        let ranks = if options.distribution == Distribution::Zipf { options.objects } else { 0 };
        let add = |sum: &mut f64, rank| {
            *sum += (rank as f64).powf(-options.zipf_exponent);
            Some(*sum)
        };
        let cumulative = (1..=ranks).scan(0.0, add).collect();
        Ok(Arc::new(Workload { options, lengths, content, cumulative, trace }))
    }

    /// Uniform requests to the first `options.objects` of the same objects.
    pub(crate) fn with_options(&self, options: WorkloadOptions) -> Arc<Workload> {
        let (lengths, content) =
            (self.lengths[..options.objects as usize].to_vec(), self.content.clone());
        Arc::new(Workload { options, lengths, content, cumulative: Vec::new(), trace: Vec::new() })
    }

    /// Request `number` of the sequence.
    pub fn draw(&self, number: u64) -> Draw {
        if !self.trace.is_empty() {
            return self.trace[number as usize % self.trace.len()];
        }
        let &WorkloadOptions { ref mix, objects, size, range, seed, .. } = &self.options;
        let mut rng = Rng::from_seed(Rng::from_seed(seed).next_u64() ^ number);
        let mut lot = rng.below(mix.iter().map(|(_, weight)| u64::from(*weight)).sum()) as i64;
        let chosen = mix.iter().find(|(_, weight)| {
            lot -= i64::from(*weight);
            lot < 0
        });
        let operation = chosen.expect("the lot is below the sum of the weights").0;
        let ranges = range.map_or(1, |range| size.div_ceil(range));
        let (object, index) = match self.options.distribution {
            Distribution::Uniform => (rng.below(objects), rng.below(ranges)),
            Distribution::Scan => (number / ranges % objects, number % ranges),
            Distribution::Zipf => {
                let lot = uniform(&mut rng) * self.cumulative[objects as usize - 1];
                (self.cumulative.partition_point(|sum| *sum < lot) as u64, rng.below(ranges))
            }
        };
        let range = range.filter(|_| operation == Operation::Get);
        let range = range.map(|range| {
            let is_aligned = !self.options.unaligned || range > size;
            let start = if is_aligned { index * range } else { rng.below(size - range + 1) };
            (start, size.min(start + range))
        });
        Draw { operation, object, range }
    }

    /// An object's key.
    pub fn key(&self, object: u64) -> String {
        format!("nilas-perf-{}-{object}", self.lengths[object as usize])
    }

    /// An object's bytes.
    pub fn bytes(&self, object: u64) -> Bytes {
        let start = self.original(object);
        self.content.slice(start as usize..(start + self.lengths[object as usize]) as usize)
    }

    fn original(&self, object: u64) -> u64 {
        self.options.distinct.map_or(object, |distinct| object % distinct)
    }

    /// Writes the data set as files under `root`.
    pub fn write_files(&self, root: &Path) -> Result<()> {
        let bucket = root.join(&self.options.bucket);
        std::fs::create_dir_all(&bucket).doing("making the bucket's folder")?;
        (0..self.lengths.len() as u64).try_for_each(|object| {
            let [path, original] =
                [object, self.original(object)].map(|it| bucket.join(self.key(it)));
            if path == original {
                std::fs::write(path, self.bytes(object)).doing("writing an object")
            } else {
                std::fs::hard_link(original, path).doing("linking an object")
            }
        })
    }

    /// Applies `operation` to every object once: PUT uploads the data set, GET warms a cache.
    pub(crate) fn for_each_object(
        self: &Arc<Self>,
        to: &Destination,
        requester: &Requester,
        operation: Operation,
    ) -> Result<()> {
        let draw = move |_: &Workload, object| Draw { operation, object, range: None };
        let stream =
            Stream { connections: SETUP_CONNECTIONS, ..self.stream_of(to, requester, draw) };
        stream.run_each(self.lengths.len() as u64)
    }

    /// The request sequence.
    pub fn stream(self: &Arc<Self>, to: &Destination, requester: &Requester) -> Stream {
        self.stream_of(to, requester, Workload::draw)
    }

    /// A cycle of the `count` ranged GETs from number `first` on, each with a signature that covers its
    /// range. They are signed before the load begins, so it is as fast as that of an unsigned server.
    pub(crate) fn signed_ranges(
        self: &Arc<Self>,
        to: &Destination,
        requester: &Requester,
        first: u64,
        count: u64,
    ) -> Stream {
        let shared = (Arc::clone(self), requester.clone());
        Stream::new(to.clone(), move || {
            let ((workload, requester), clock) = (shared.clone(), Clock::system());
            let mut signed = Vec::new();
            Box::new(move |number| {
                let sign = |index: u64| -> Result<_> {
                    let Draw { object, range, .. } = workload.draw(first + index);
                    let (start, end) = range.expect("the workload has only ranged GETs");
                    let (path, bytes) = (workload.path(object), workload.bytes(object));
                    let range = ByteRange::new(start, end);
                    let target = requester.get_signed_range(&path, bytes, range, clock.wall())?;
                    Ok((Job::Request(Operation::Get, Rc::new(target)), clock.now()))
                };
                // A client asks for its first job before it starts the clock of its warm-up.
                if signed.is_empty() {
                    signed = (0..count).map(sign).collect::<Result<_>>()?;
                }
                let index = number % count;
                let (job, signed_at) = &mut signed[index as usize];
                if clock.now().since(*signed_at) >= SIGNED_AGE_MAX {
                    (*job, *signed_at) = sign(index)?;
                }
                Ok(job.clone())
            })
        })
    }

    fn path(&self, object: u64) -> String {
        format!("/{}/{}", self.options.bucket, self.key(object))
    }

    fn stream_of(
        self: &Arc<Self>,
        to: &Destination,
        requester: &Requester,
        draw: impl Fn(&Workload, u64) -> Draw + Copy + Send + Sync + 'static,
    ) -> Stream {
        let requester = requester.clone();
        let requester = if self.options.presign { requester.presigning() } else { requester };
        let shared = (Arc::clone(self), requester);
        Stream::new(to.clone(), move || {
            let ((workload, requester), clock) = (shared.clone(), Clock::system());
            let mut signed = HashMap::with_capacity_and_hasher(SIGNED_MAX, Default::default());
            Box::new(move |number| {
                let (mut draw, now) = (draw(&workload, number), clock.now());
                // Unaligned ranges never repeat, so the signature of the whole object is reused.
                let range = draw.range.take_if(|_| workload.options.unaligned);
                let with_range = |job: &Job| match (job, range) {
                    (Job::Request(operation, whole), Some((start, end))) => {
                        let target = whole.with_range(ByteRange::new(start, end));
                        Job::Request(*operation, Rc::new(target))
                    }
                    _ => job.clone(),
                };
                let known = signed.get(&draw);
                if let Some((job, _)) = known.filter(|(_, at)| now.since(*at) < SIGNED_AGE_MAX) {
                    return Ok(with_range(job));
                }
                let job = workload.job(draw, &requester, clock.wall())?;
                if known.is_some() || signed.len() < SIGNED_MAX {
                    signed.insert(draw, (job.clone(), now));
                }
                Ok(with_range(&job))
            })
        })
    }

    fn job(&self, draw: Draw, requester: &Requester, wall: UnixMillis) -> Result<Job> {
        let path = self.path(draw.object);
        let bytes = self.bytes(draw.object);
        let range = draw.range.map(|(start, end)| ByteRange::new(start, end));
        let target = match draw.operation {
            Operation::Get => requester.get(&path, bytes, range, wall)?,
            Operation::Head => requester.head(&path, bytes.len() as u64, wall)?,
            // The same bytes again: a cache must invalidate, and readers can still verify.
            Operation::Put => requester.write("PUT", (&path, ""), bytes, wall)?,
            Operation::Multipart => {
                return Ok(Job::Multipart(Rc::new(Upload {
                    requester: requester.clone(),
                    path: path + "-multipart",
                    part: self.content.slice(..self.options.part_size as usize),
                    parts: self.options.parts,
                })));
            }
        };
        Ok(Job::Request(draw.operation, Rc::new(target)))
    }
}

/// The lengths of a trace's objects, and its reads.
fn read_trace(path: &Path, format: Format) -> Result<(Vec<u64>, Vec<Draw>)> {
    let (mut indexes, mut lengths, mut draws) = (HashMap::default(), Vec::new(), Vec::new());
    for read in format::read(path, format)?.requests {
        let object = *indexes.entry((read.object, read.length)).or_insert_with(|| {
            lengths.push(read.length);
            lengths.len() as u64 - 1
        });
        let range = (read.range.len() < read.length).then_some((read.range.start, read.range.end));
        draws.push(Draw { operation: Operation::Get, object, range });
    }
    Ok((lengths, draws))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draws(flags: &str, count: u64) -> Vec<Draw> {
        let workload = Workload::new(crate::option::from_flags(flags)).unwrap();
        (0..count).map(|number| workload.draw(number)).collect()
    }

    #[test]
    fn zipf_ranks_and_operations_come_as_often_as_their_weights_say() {
        let flags = "--distribution zipf --zipf-exponent 1 --objects 4 --mix get=3,put";
        let draws = draws(flags, 50_000);
        for (object, wanted) in [(0, 24_000), (1, 12_000), (2, 8000), (3, 6000)] {
            assert!(draws.iter().filter(|it| it.object == object).count().abs_diff(wanted) < 400);
        }
        let puts = draws.iter().filter(|draw| draw.operation == Operation::Put).count();
        assert!(puts.abs_diff(12_500) < 400, "{puts}");
    }

    #[test]
    fn a_scan_reads_every_byte_in_order_and_starts_again() {
        let draws = draws("--distribution scan --objects 2 --size 10 --range 6", 5);
        let read: Vec<_> = draws.iter().map(|it| (it.object, it.range.unwrap())).collect();
        assert_eq!(read, [(0, (0, 6)), (0, (6, 10)), (1, (0, 6)), (1, (6, 10)), (0, (0, 6))]);
    }

    #[test]
    fn unaligned_ranges_start_at_every_byte_where_they_fit() {
        let draws = draws("--size 10 --range 8 --unaligned", 100);
        let ranges: std::collections::BTreeSet<_> = draws.iter().flat_map(|it| it.range).collect();
        assert_eq!(Vec::from_iter(ranges), [(0, 8), (1, 9), (2, 10)]);
    }

    #[test]
    fn the_seed_alone_decides_the_sequence() {
        assert_eq!(draws("--seed 2", 50), draws("--seed 2", 50));
        assert_ne!(draws("--seed 2", 50), draws("--seed 3", 50));
    }
}
