//! `nilas wal verify`: reads every object of an archive from the origin, and reports all that is damaged or missing.
//! A stream or a prune may change the archive meanwhile, so what looks wrong is listed and read once more.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_base::counted;
use nilas_wal::archive::{Location, MARKER_NAME, Marker, checked_file, checksum_name};
use nilas_wal::name::{FileName, Lsn, Segment};
use serde_json::json;

use super::backup::{Catalog, Manifest, check_part};
use super::bucket::{Archive, Source};
use super::file::{File, Stored};
use super::index::Index;
use super::now;
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output::{Style, escape, json_text};

const READS_IN_FLIGHT_MAX: usize = 4;
/// The pause before the second look. A checksum follows its file by one request.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// That request can be slow or repeated, so the pause lasts until a file without a checksum is this old.
const CHECKSUM_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct VerifyArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// Store a checksum for each file that has none and is otherwise sound
    #[arg(long)]
    add_checksums: bool,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

/// One look at the archive.
struct Pass<'a> {
    index: Index<'a>,
    marker: &'a Marker,
    /// The name of the first segment that has a checksum. All later files need one.
    first_checked: Option<String>,
    adds_checksums: bool,
}

/// The objects that are known to be sound, and those that were not.
#[derive(Default)]
struct Results {
    sound: BTreeSet<String>,
    suspect: BTreeSet<String>,
    backups: usize,
    /// How much longer a stream may need for the checksums of its newest files.
    checksum_wait: Duration,
}

impl VerifyArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        let object = archive.marker_object().await?;
        let marker = Marker::decode(&object, &self.location)?;
        let mut results = Results::default();
        let mut problems = self.look(&archive, &marker, &mut results, true).await?;
        if !problems.is_empty() {
            tokio::time::sleep(SETTLE_TIME.max(results.checksum_wait)).await;
            problems = self.look(&archive, &marker, &mut results, false).await?;
        }
        if marker.encode() != object {
            let location = &self.location;
            problems.push(format!("{location}/{MARKER_NAME} was changed; put a good copy there"));
        }
        let exit = if problems.is_empty() { Exit::Success } else { Exit::Aborted };
        let (files, backups) = (results.sound.len(), results.backups);
        if json {
            let report = json!({"sound_files": files, "backups": backups, "problems": problems});
            return Ok(Report { text: json_text(&report), exit });
        }
        let mut lines: Vec<String> =
            problems.iter().map(|it| Style::Red.paint(&escape(it))).collect();
        lines.push(format!(
            "{}: {}, {}, {}",
            self.location,
            counted(backups as u64, "backup"),
            counted(files as u64, "sound file"),
            counted(problems.len() as u64, "problem")
        ));
        Ok(Report { text: lines.join("\n"), exit })
    }

    async fn look(
        &self,
        archive: &Archive,
        marker: &Marker,
        results: &mut Results,
        is_first: bool,
    ) -> Result<Vec<String>, Failure> {
        let catalog = Catalog::load(archive).await?;
        let index = Index::load(archive, marker.segment_bytes).await?;
        let mut checked = index.listing.keys().filter_map(|name| checked_file(name));
        let first_checked = checked.find_map(FileName::segment).map(|it| it.to_string());
        let pass = Pass { index, marker, first_checked, adds_checksums: self.add_checksums };
        let is_due = |name: &String| is_first || results.suspect.contains(name);
        let names = pass.index.listing.keys();
        let files: BTreeSet<String> = names
            .map(|name| checked_file(name).map_or(name.clone(), |it| it.to_string()))
            .collect();
        let files = files.into_iter().filter(is_due).filter_map(|it| it.parse::<FileName>().ok());
        let pass = &pass;
        let check_file = |name: FileName| async move {
            Ok::<_, Failure>((name.to_string(), pass.check_file(name).await?))
        };
        let checking = stream::iter(files).map(check_file).buffered(READS_IN_FLIGHT_MAX);
        let mut found: Vec<(String, Option<String>)> = checking.try_collect().await?;
        let parts =
            catalog.backups.iter().flat_map(Manifest::parts).filter(|(name, _)| is_due(name));
        let check = |(name, checksum): (String, _)| async move {
            let problem = check_part(archive, &name, checksum).await?.err();
            Ok::<_, Failure>((name, problem))
        };
        let checking = stream::iter(parts).map(check).buffered(READS_IN_FLIGHT_MAX);
        found.extend(checking.try_collect::<Vec<_>>().await?);
        let mut problems = Vec::new();
        for (name, problem) in found {
            let set = if problem.is_some() { &mut results.suspect } else { &mut results.sound };
            set.insert(name);
            problems.extend(problem);
        }
        let waits = results.suspect.iter().filter_map(|name| pass.checksum_wait(name));
        results.checksum_wait = waits.max().unwrap_or_default();
        results.backups = catalog.backups.len();
        problems.extend(pass.gaps(&catalog));
        problems.extend(catalog.defects);
        let mut seen = BTreeSet::new();
        problems.retain(|problem| seen.insert(problem.clone()));
        Ok(problems)
    }
}

impl Pass<'_> {
    async fn check_file(&self, name: FileName) -> Result<Option<String>, Failure> {
        let archive = self.index.archive;
        let stored = match name {
            FileName::Segment(segment) | FileName::Partial(segment) => {
                self.load_segment(name, segment).await?
            }
            _ => archive.load(name, Source::Origin).await?,
        };
        let is_superseded = match name {
            FileName::Partial(it) => self.index.listing.contains_key(&it.to_string()),
            _ => false,
        };
        let needs_checksum = !is_superseded
            && (self.marker.has_checksums()
                || self.first_checked.as_ref().is_some_and(|first| *first <= name.to_string()));
        Ok(match stored {
            Stored::Lost if !is_superseded => Some(archive.gap_message(name)),
            Stored::Absent | Stored::Lost => None,
            Stored::Present(File { damage: Some(cause), .. }) => {
                Some(archive.damage_message(name, &cause))
            }
            Stored::Present(File { has_checksum: true, .. }) => None,
            Stored::Present(File { content, .. }) if self.adds_checksums => {
                archive.write_checksum(name, &content).await.map(|()| None)?
            }
            Stored::Present(_) => needs_checksum.then(|| {
                format!(
                    "{}/{name} has lost its checksum, or was stored by an earlier release; add one \
                     with --add-checksums",
                    archive.location
                )
            }),
        })
    }

    /// How much longer the checksum of this file may take, if it is new and has none.
    fn checksum_wait(&self, name: &str) -> Option<Duration> {
        let listing = &self.index.listing;
        let age = now().duration_since(listing.get(name)?.modified?).unsigned_abs();
        let is_awaited = self.first_checked.is_some() || self.marker.has_checksums();
        let is_missing = !listing.contains_key(&checksum_name(name.parse().ok()?));
        CHECKSUM_DELAY_MAX.checked_sub(age).filter(|_| is_awaited && is_missing)
    }

    /// Also checks the file against the rest of the archive.
    async fn load_segment(
        &self,
        name: FileName,
        segment: Segment,
    ) -> Result<Stored<File>, Failure> {
        let index = &self.index;
        let mut found = match index.archive.load_segment(name, index.size, Source::Origin).await? {
            Stored::Present(found) => found,
            Stored::Absent => return Ok(Stored::Absent),
            Stored::Lost => return Ok(Stored::Lost),
        };
        // A partial file in the middle is reported as a gap.
        let is_short = name == FileName::Segment(segment)
            && index.contents.requires(segment)
            && !found.extent.is_finished();
        let cause = match &found.system {
            Some(it) if it.system_identifier != self.marker.system_identifier => {
                Some(format!("it is of the system {}, unlike {MARKER_NAME}", it.system_identifier))
            }
            _ if is_short => Some("its WAL ends early, but later WAL exists".to_owned()),
            _ => None,
        };
        found.file.damage = found.file.damage.or(cause);
        Ok(Stored::Present(found.file))
    }

    /// What the listing shows to be missing.
    fn gaps(&self, catalog: &Catalog) -> Vec<String> {
        let (index, location) = (&self.index, &self.index.archive.location);
        let gap = |(first, last): (Segment, Segment)| match first == last {
            true => index.archive.gap_message(FileName::Segment(first)),
            false => format!("{location} has a gap from {first} to {last}; put the files back"),
        };
        let mut problems: Vec<String> = index.contents.gaps().into_iter().map(gap).collect();
        problems.extend(index.timelines().into_iter().filter_map(|it| index.history(it).err()));
        for backup in &catalog.backups {
            let id = &backup.id;
            if backup.system_identifier != self.marker.system_identifier {
                problems.push(format!("backup {id} is of another database system than {location}"));
            } else if let Some(segment) = missing_wal(index, backup) {
                problems
                    .push(format!("backup {id} needs {segment}, which is missing; put it back"));
            }
        }
        problems
    }
}

/// The first segment that a backup needs to become consistent, and that is not listed.
fn missing_wal(index: &Index<'_>, backup: &Manifest) -> Option<Segment> {
    let ((_, start), (timeline, stop), size) = (backup.start, backup.stop, index.size);
    let history = index.contents.history(timeline);
    let segment = |start: Lsn| {
        let last = start.after(size.bytes() - 1);
        size.segment(history.map_or(timeline, |it| it.timeline_at(last)), start)
    };
    let is_listed = |name: FileName| index.listing.contains_key(&name.to_string());
    let starts = (size.round_down(start).0..stop.0).step_by(size.bytes() as usize).map(Lsn);
    starts.map(segment).find(|it| {
        !is_listed(FileName::Segment(*it))
            && (size.end(*it) < stop || !is_listed(FileName::Partial(*it)))
    })
}
