//! Drives the negotiation of one connection: its I/O, STARTTLS, and the options that need the devices. Only `GO` and
//! `EXPORT_NAME` open a device, and so take it over; `LIST` and `INFO` read the bucket.
use nilas_net::nbd::{Export, GREETING, Negotiation, Refusal, Step, Terms};

use super::Server;
use super::client::Client;
use super::session::Session;
use super::wire::{Closed, Reader, Writer};
use crate::{Blocks, DeviceInfo, Error, ErrorKind, split_export};

/// Negotiates until the client has opened an export.
pub(super) async fn run(
    server: &Server,
    reader: &mut Reader<'_>,
    writer: &mut Writer<'_>,
) -> Result<(Terms, Session), Closed> {
    let (blocks, wire) = (&server.blocks, reader.wire);
    let mut negotiation = Negotiation::new(wire.requires_tls());
    writer.copied.extend_from_slice(GREETING);
    loop {
        let (mut output, mut opened) = (Vec::new(), None);
        let mut step = reader.parse(|input| negotiation.step(input, &mut output))?;
        let client = || Client::of(wire, server.requires_grants);
        let result = match &step {
            Step::List => blocks.list().await.map(|all| {
                let (client, names) = (client(), all.devices.iter().flat_map(export_names));
                let names: Vec<_> = names.filter(|name| client.may_use(name)).collect();
                negotiation.list(names.iter().map(String::as_str), &mut output);
            }),
            Step::Describe(name) => describe(blocks, name, &client()).await.map(|export| {
                negotiation.accept(export, &mut output);
            }),
            Step::Open(name) => {
                Session::open(blocks, name, client()).await.map(|(export, session)| {
                    opened = Some((negotiation.accept(export, &mut output), session));
                })
            }
            Step::Receive | Step::Continue | Step::StartTls | Step::Abort => Ok(()),
        };
        if let Err(error) = result {
            let refusal = match error.kind {
                ErrorKind::NotFound | ErrorKind::Invalid => Refusal::Unknown,
                _ if server.is_stopping() => return Err(Closed::Quietly),
                _ => {
                    // Not every client shows the message.
                    server.warn(wire, &error.message);
                    Refusal::Policy
                }
            };
            step = negotiation.refuse(refusal, &error.message, &mut output);
        }
        writer.write(output.into()).await?;
        writer.flush().await?;
        match (step, opened) {
            (_, Some(opened)) => return Ok(opened),
            (Step::Receive, _) => reader.receive().await?,
            (Step::StartTls, _) => reader.start_tls(writer).await?,
            (Step::Abort, _) => return Err(Closed::Quietly),
            _ => {}
        }
    }
}

fn export_names(device: &DeviceInfo) -> impl Iterator<Item = String> {
    let snapshots = device.snapshots.iter().map(|it| format!("{}@{}", device.name, it.name));
    std::iter::once(device.name.clone()).chain(snapshots)
}

async fn describe(blocks: &Blocks, name: &str, client: &Client) -> Result<Export, Error> {
    client.check(name)?;
    let (device, snapshot) = split_export(name);
    match blocks.describe(device).await?.export_size(snapshot) {
        Some(size_bytes) => Ok(Export { size_bytes, is_read_only: snapshot.is_some() }),
        None => Err(Error::new(ErrorKind::NotFound, format!("there is no snapshot {name:?}"))),
    }
}
