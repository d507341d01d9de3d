//! Streams the file from the client's form into the form that replaces it. The last piece is held back until the file's
//! length is known to be allowed, so a refused upload leaves the origin's object unchanged.

use bytes::Bytes;
use nilas_net::form::FormFile;
use nilas_origin::{BodyPart, BodySender, BodyStream};

use crate::join::both_unless_failed;
use crate::s3::put::UploadError;

/// Extracts the file from a form.
pub(in crate::s3::relay) struct FilePipe {
    from: BodyStream,
    file: FormFile,
    to: BodySender,
}

impl FilePipe {
    pub(super) fn new(from: BodyStream, file: FormFile, to: BodySender) -> FilePipe {
        FilePipe { from, file, to }
    }

    /// Returns a handle that keeps the origin request from being aborted if the pipe is dropped before its end.
    pub(in crate::s3::relay) fn keep_open(&self) -> BodySender {
        self.to.clone()
    }

    /// Runs the pipe together with `sending`, which feeds it the client's form.
    pub(in crate::s3::relay) async fn cut(
        self,
        sending: impl Future<Output = Result<(), UploadError>>,
    ) -> Result<(), UploadError> {
        let ((), sent) = both_unless_failed(self.run(), sending).await?;
        sent
    }

    async fn run(mut self) -> Result<(), UploadError> {
        let mut held = None;
        loop {
            match self.from.next().await {
                Some(BodyPart::Data(piece)) => {
                    let mut cut = Vec::with_capacity(piece.len());
                    self.file.pass(&piece, &mut cut).map_err(refused)?;
                    if !cut.is_empty()
                        && let Some(earlier) = held.replace(Bytes::from(cut))
                    {
                        self.send_part(BodyPart::Data(earlier)).await?;
                    }
                }
                Some(BodyPart::Trailer(_)) => {}
                Some(BodyPart::End) => break,
                // The sending side has stopped, and reports the error itself.
                None => return Ok(()),
            }
        }
        self.file.finish().map_err(refused)?;
        if let Some(last) = held {
            self.send_part(BodyPart::Data(last)).await?;
        }
        self.send_part(BodyPart::End).await
    }

    async fn send_part(&self, part: BodyPart) -> Result<(), UploadError> {
        self.to.send(part).await.map_err(|_| UploadError::OriginStopped)
    }
}

fn refused(error: nilas_net::form::FileError) -> UploadError {
    UploadError::Check(error.into())
}
