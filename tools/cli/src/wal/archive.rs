//! `nilas wal archive`: adds a file and its checksum to an archive, and creates the archive with its first segment.
//! It overwrites no file. Postgres repeats the command until it succeeds, which also completes an interrupted run.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use nilas_wal::archive::{
    Checksum, Location, MARKER_NAME, Marker, checksum_name, conflict_message, seal,
};
use nilas_wal::name::FileName;

use super::bucket::Archive;
use crate::exit::{Exit, Failure};
use crate::object::EndpointArguments;

#[derive(Args)]
pub(crate) struct ArchiveArguments {
    /// s3://BUCKET/PREFIX
    location: Location,
    /// The file: %p
    path: PathBuf,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl ArchiveArguments {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let invalid = |cause: &str| {
            Exit::InvalidInput.because(format!("cannot archive {}: {cause}", self.path.display()))
        };
        let name = self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let name: FileName = name.parse().map_err(invalid)?;
        let content = std::fs::read(&self.path).map_err(|error| invalid(&error.to_string()))?;
        let archive = Archive::new(&self.endpoint, self.location.clone())?;
        if let FileName::Segment(segment) | FileName::Partial(segment) = name {
            let system = Marker::of_segment(segment, &content, content.len() as u64);
            let system = system.map_err(|cause| invalid(&cause))?.with_checksums();
            if let Some(stored) = archive.create(MARKER_NAME, system.encode().into()).await? {
                Marker::decode(&stored, &self.location)?.accepts(&system, &self.location)?;
            }
        }
        let content = Bytes::from(content);
        match archive.create(name, content.clone()).await? {
            Some(stored) if stored != content => Err(conflict_message(&self.location, name).into()),
            _ => archive.write_checksum(name, &content).await,
        }
    }
}

impl Archive {
    /// The archive must have this content under the name.
    pub(super) async fn write_checksum(
        &self,
        name: FileName,
        content: &[u8],
    ) -> Result<(), Failure> {
        self.write(checksum_name(name), seal(&Checksum::of(content)).into()).await
    }
}
