//! `nilas inspect` and `nilas cache`: their flags, what they print and how they exit.
//! `nilas inspect` tells a Puffin file and a write-back store from a cache device by their contents.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::device::{CacheDevice, Sharing};
use super::inspect::{Subject, inspect};
use super::puffin::PuffinReport;
use super::store::Store;
use super::text::{inspection_text, verification_text};
use super::verify::{Verdict, bytes_of, verify};
use crate::cli::{block_on, examples};
use crate::exit::{Exit, Failure, Report};
use crate::output::json_text;
use crate::progress::Progress;

/// What is to be shown of which device.
#[derive(Args, Debug)]
pub(crate) struct InspectArguments {
    /// The cache directory, its nilas.cache file, the block device, write_back.path, or a Puffin file
    path: PathBuf,
    /// List the segments of the data and metadata areas
    #[arg(long, conflicts_with_all = ["segment", "block"])]
    segments: bool,
    /// Only this area
    #[arg(long, value_name = "NUMBER")]
    area: Option<u16>,
    /// List and verify the records of this segment
    #[arg(long, value_name = "NUMBER", requires = "area", conflicts_with = "block")]
    segment: Option<u32>,
    /// Locate a block by its version in hex, or VERSION:INDEX
    #[arg(long, value_name = "HEX", value_parser = parse_block)]
    block: Option<WantedBlock>,
}

/// A version, and one of its blocks or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WantedBlock {
    version: [u8; 16],
    index: Option<u32>,
}

/// What is to be done with a cache device.
#[derive(Args, Debug)]
pub(crate) struct CacheArguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand, Debug)]
enum Task {
    /// Verify the checksum of every page
    ///
    /// Exits with 0 if the device is intact, 1 if it is damaged, 2 if it is unreadable.
    #[command(after_help = examples(&["cache verify /var/cache/nilas"]))]
    Verify(VerifyArguments),
}

#[derive(Args, Debug)]
struct VerifyArguments {
    /// The cache directory, its nilas.cache file, or the block device
    path: PathBuf,
}

impl InspectArguments {
    /// Does it; gives the text to print.
    pub(crate) fn run(&self, json: bool) -> Result<Report, Failure> {
        let puffin = PuffinReport::read(&self.path).map_err(|it| Exit::InvalidInput.because(it))?;
        if let Some(puffin) = puffin {
            self.refuse_device_flags("a Puffin file")?;
            return Ok(puffin.report(json));
        }
        if let Some(store) = Store::open(&self.path).map_err(|it| Exit::InvalidInput.because(it))? {
            self.refuse_device_flags("a write-back store")?;
            let report = block_on(async { Ok(store.inspect().await?) })?;
            return Ok(if json { json_text(&report) } else { report.text() }.into());
        }
        let device = CacheDevice::open(&self.path, Sharing::Shared)
            .map_err(|error| Exit::InvalidInput.because(error))?;
        let inspection = inspect(&device, self.subject())?;
        Ok(match json {
            true => json_text(&inspection),
            false => inspection_text(&inspection),
        }
        .into())
    }

    fn refuse_device_flags(&self, kind: &str) -> Result<(), Failure> {
        if self.subject() == Subject::Superblock {
            return Ok(());
        }
        Err(Exit::InvalidInput.because(format!(
            "this is {kind}; --segments, --area and --block apply only to a cache device"
        )))
    }

    fn subject(&self) -> Subject {
        let area = self.area;
        match (self.segment.zip(area), self.block) {
            (Some((segment, area)), _) => Subject::Records { area, segment },
            (None, Some(WantedBlock { version, index })) => Subject::Block { version, index, area },
            (None, None) if self.segments || area.is_some() => Subject::Segments { area },
            (None, None) => Subject::Superblock,
        }
    }
}

impl CacheArguments {
    /// Does it.
    ///
    /// # Errors
    /// The device cannot be read at all.
    pub(crate) fn run(&self, json: bool) -> Result<Report, Failure> {
        let Task::Verify(VerifyArguments { path }) = &self.task;
        if matches!(Store::open(path), Ok(Some(_))) {
            return Err(Exit::InvalidInput
                .because("this is a write-back store, not a cache device; use `nilas inspect`"));
        }
        let device = CacheDevice::open(path, Sharing::Alone)
            .map_err(|error| Exit::InvalidInput.because(error))?;
        let mut progress = Progress::on_terminal(bytes_of(&device));
        let verification = verify(&device, &mut |bytes_done| progress.tell(bytes_done));
        drop(progress);
        let text = match json {
            true => json_text(&verification),
            false => verification_text(&verification),
        };
        let exit = match verification.verdict {
            Verdict::Whole => Exit::Success,
            Verdict::Damaged => Exit::Failed,
            Verdict::Unread => Exit::InvalidInput,
        };
        Ok(Report { text, exit })
    }
}

fn parse_block(text: &str) -> Result<WantedBlock, String> {
    let (version, index) = match text.split_once(':') {
        Some((version, index)) => (version, Some(index)),
        None => (text, None),
    };
    let mut bytes = [0; 16];
    hex::decode_to_slice(version, &mut bytes)
        .map_err(|_| "the block version must be 32 hexadecimal digits".to_owned())?;
    let index = index.map(|index| {
        index.parse().map_err(|_| format!("the block index {index:?} is not a number"))
    });
    Ok(WantedBlock { version: bytes, index: index.transpose()? })
}
