//! `nilas wal restore`. A file that is in the bucket takes one GET. Otherwise the node uploads what it holds, and the
//! rest of the archive must show that the WAL really ends here.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nilas_engine::origin::OriginAnswer;
use nilas_engine::wal::archive::{Location, Marker, SEGMENT_HEADER_BYTES};
use nilas_engine::wal::name::{FileName, Lsn, Segment, SegmentSize};
use serde_json::json;

use super::bucket::Archive;
use super::{AdminArguments, PATH, ask_owner};
use crate::admin::AdminPort;
use crate::exit::{Exit, Failure, Report};
use crate::object::EndpointArguments;
use crate::output;

/// How long a finished download waits for the node to take its prefetch request.
const PREFETCH_WAIT_MAX: Duration = Duration::from_millis(50);

#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The file's name: %f
    name: FileName,
    /// Where to write it: %p
    path: PathBuf,
    /// Use only what the bucket has, because the receiving node is lost
    #[arg(long)]
    archive_only: bool,
    #[command(flatten)]
    endpoint: EndpointArguments,
    #[command(flatten)]
    nodes: AdminArguments,
}

impl RestoreArguments {
    pub(super) async fn run(self) -> Result<Report, Failure> {
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        let ports = self.nodes.ports(&self.endpoint)?;
        let exists = match archive.get(self.name).await? {
            Some(response) => {
                let prefetch = self.prefetch(&ports[0], response.length).map(tokio::spawn);
                self.save(response, None).await?;
                if let Some(prefetch) = prefetch {
                    let _ = tokio::time::timeout(PREFETCH_WAIT_MAX, prefetch).await;
                }
                true
            }
            None => self.look_again(&archive, ports).await?,
        };
        if !exists {
            output::warn(&format!("nilas: {} has no {}", self.location, self.name));
        }
        Ok(Report { text: String::new(), exit: Exit::failed_if(!exists) })
    }

    /// Asks for the following segments. A recovery is only slower if that fails.
    fn prefetch(
        &self,
        port: &AdminPort,
        length: Option<u64>,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let FileName::Segment(segment) = self.name else { return None };
        let (port, location, segment) =
            (port.clone(), self.location.to_string(), segment.to_string());
        let body = json!({"location": location, "after": segment, "segment_bytes": length?});
        Some(async move { drop(port.order(&format!("{PATH}/prefetch"), &body).await) })
    }

    /// Returns false if the file is known not to exist.
    async fn look_again(&self, archive: &Archive, ports: Vec<AdminPort>) -> Result<bool, Failure> {
        let Marker { segment_bytes: size, is_streamed, .. } = archive.marker().await?;
        if is_streamed && !self.archive_only {
            ask_owner(ports, "flush", &self.location).await.map_err(|failure| {
                let (name, cause) = (self.name, failure.message);
                format!(
                    "{name} is not in the bucket, and may be on the node: {cause}. If the node is \
                     lost for good, add --archive-only"
                )
            })?;
        }
        let (partial, is_required) = match self.name {
            FileName::Segment(segment) => find_partial(archive, segment, size).await?,
            FileName::History(timeline @ 2..) => {
                let later = archive.list(&format!("{timeline:08X}")).await?;
                (None, archive.contents(size, &later).await?.has_timeline(timeline))
            }
            _ => (None, false),
        };
        // Last, because a segment may be completed, and its partial file deleted, at any moment.
        match (archive.get_fresh(self.name).await?, partial) {
            (Some(response), _) => self.save(response, None).await.map(|()| true),
            _ if is_required => Err(Failure::from(format!(
                "{} has a gap: {} is missing or incomplete, but later WAL exists; put the file \
                 back, or recover to an earlier point or from a later base backup",
                self.location, self.name
            ))),
            (None, Some(response)) => self.save(response, Some(size)).await.map(|()| true),
            (None, None) => Ok(false),
        }
    }

    async fn save(
        &self,
        response: OriginAnswer,
        padded: Option<SegmentSize>,
    ) -> Result<(), Failure> {
        let file = File::create(&self.path).map_err(|error| self.write_failure(&error))?;
        let result = self.copy(response, &file, padded).await;
        if result.is_err() {
            // Only regular files can be cut, so a device that was named by mistake stays.
            let _ = file.set_len(0).and_then(|()| std::fs::remove_file(&self.path));
        }
        result
    }

    async fn copy(
        &self,
        mut response: OriginAnswer,
        mut file: &File,
        padded: Option<SegmentSize>,
    ) -> Result<(), Failure> {
        let (mut head, mut length) = (Vec::new(), 0);
        while let Some(chunk) = response.body.next().await.transpose()? {
            head.extend(chunk.iter().take(SEGMENT_HEADER_BYTES - head.len()));
            file.write_all(&chunk).map_err(|error| self.write_failure(&error))?;
            length += chunk.len() as u64;
        }
        if let Some(size) = padded.filter(|size| size.bytes() > length) {
            length = size.bytes();
            file.set_len(length).map_err(|error| self.write_failure(&error))?;
        }
        let FileName::Segment(segment) = self.name else { return Ok(()) };
        Marker::of_segment(segment, &head, length).map(drop).map_err(|cause| {
            format!("{}/{segment} is damaged: {cause}; put a good copy there", self.location).into()
        })
    }

    fn write_failure(&self, error: &std::io::Error) -> Failure {
        format!("cannot write {}: {error}", self.path.display()).into()
    }
}

/// The segment's partial file, if it is of use, and whether only the complete segment would do.
async fn find_partial(
    archive: &Archive,
    segment: Segment,
    size: SegmentSize,
) -> Result<(Option<OriginAnswer>, bool), Failure> {
    let partial = archive.get_fresh(FileName::Partial(segment)).await?;
    let mut later = archive.list(&segment.to_string()).await?;
    later.push(FileName::History(segment.timeline));
    let contents = archive.contents(size, &later).await?;
    // A timeline's first segment repeats its parent's WAL. Until it reaches the fork, the parent's file has more.
    let fork = contents.fork(segment.timeline).unwrap_or(Lsn(0));
    let reaches_fork =
        |it: &OriginAnswer| it.length.is_none_or(|it| size.start(segment).after(it) >= fork);
    Ok((partial.filter(reaches_fork), contents.requires(segment)))
}
