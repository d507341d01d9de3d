//! Checks an uploaded deployment against its own files, the secrets and the catalog.
//! Each refusal names the line of `deployment.toml` that causes it.

use bytes::Bytes;

use super::archive::Archive;
use super::{check_placement, code, outputs};
use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::record::{self, FILE_NAME, Lines, Placement, Record, RecordError, Trigger};
use crate::shared::tables::{TableName, Tables};
use crate::shared::{Context, runner};

/// These run in an interpreter, and so need not be executable.
const SCRIPT_ENDINGS: [&str; 4] = [".py", ".js", ".mjs", ".cjs"];

/// A deployment that can run once its output tables exist.
pub(crate) struct Prepared {
    pub record: Record,
    /// The SHA-256 of the stored archive.
    pub code: String,
    pub(super) lines: Lines,
}

impl From<RecordError> for ApiError {
    fn from(error: RecordError) -> ApiError {
        ErrorKind::InvalidInput.error(error.to_string())
    }
}

/// A deployment that has passed the checks. Nothing of it is stored yet.
pub(crate) struct Upload {
    pub record: Record,
    pub(super) lines: Lines,
    archive: Archive,
}

impl Upload {
    pub(crate) async fn read(context: &Context, tar: Bytes) -> Result<Upload> {
        let archive = Archive::read(&tar).map_err(|cause| ErrorKind::InvalidInput.error(cause))?;
        let (record, lines) = check(context, &archive).await?;
        Ok(Upload { record, lines, archive })
    }

    /// Stores the archive. It creates no table and no revision.
    pub(crate) async fn store(self, context: &Context) -> Result<Prepared> {
        let Upload { record, lines, archive } = self;
        Ok(Prepared { record, code: code::store(&context.platform, archive).await?, lines })
    }
}

pub(super) async fn check(context: &Context, archive: &Archive) -> Result<(Record, Lines)> {
    let file = archive.file(FILE_NAME).ok_or_else(|| {
        let message =
            format!("the archive has no {FILE_NAME} at its top; pack it with `tar -C DIR -c .`");
        ErrorKind::InvalidInput.error(message)
    })?;
    let (mut record, lines) = record::parse(&file.content)?;
    if record.image().is_none() {
        check_main(archive, &record.main).map_err(|cause| lines.error("main", cause))?;
        if let Some(container) = &mut record.container {
            container.files = Some(code::files_digest(archive).await?);
        }
    }
    check_placement(context, &record).await.map_err(|(key, cause)| lines.error(key, cause))?;
    if record.image().is_some() && record.placement == Placement::Local {
        require_sandbox(context).await.map_err(|cause| lines.error("image", cause))?;
    }
    check_secrets(context, &record, &lines).await?;
    check_files(context, &record).map_err(located(&lines, "grants"))?;
    let tables = &context.tables;
    outputs::check(tables, &mut record, &lines).await?;
    let mut needed = granted_tables(tables, &mut record);
    needed.extend(watched_tables(tables, &mut record, &lines)?);
    for (path, table) in needed {
        let is_output = record.outputs.values().any(|output| output.table == table);
        if !is_output && !exists(tables, &table).await.map_err(located(&lines, &path))? {
            if tables.load_granted(&table).await?.is_some() {
                if path.starts_with("grants.read.") {
                    continue;
                }
                let message = format!("{table} is a view, which can only be read; name a table");
                return Err(lines.error(&path, message).into());
            }
            let message = format!(
                "the table {table} does not exist; create it, or first deploy the worker that has \
                 it as an output"
            );
            return Err(lines.error(&path, message).into());
        }
    }
    super::sources::check(context, &mut record, &lines).await?;
    Ok((record, lines))
}

/// Adds the line to an error, unless that is an outage, which the record did not cause.
pub(super) fn located(lines: &Lines, path: &str) -> impl FnOnce(ApiError) -> ApiError {
    move |error| match error.kind {
        ErrorKind::Unavailable => error,
        _ => lines.error(path, error).into(),
    }
}

fn check_main(archive: &Archive, main: &str) -> Result<(), String> {
    let Some(file) = archive.file(main) else {
        return Err(format!(
            "the code has no file {main:?}; give main as a path below the directory of {FILE_NAME}"
        ));
    };
    if SCRIPT_ENDINGS.iter().any(|ending| main.ends_with(ending)) {
        return Ok(());
    }
    if !file.is_executable && main.ends_with(".ts") {
        return Err(format!("compile {main} with tsc, and name the .js file as main"));
    }
    if !file.is_executable {
        return Err(format!("{main} is not Python, JavaScript or executable; run chmod +x on it"));
    }
    let first_line = file.content.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let is_script = first_line.starts_with(b"#!") && !first_line.ends_with(b"\r");
    if !is_script && !first_line.starts_with(b"\x7fELF") {
        return Err(format!(
            "Linux cannot start {main}; begin a script with a line such as #!/bin/sh, and save it \
             with LF line ends and without a byte order mark"
        ));
    }
    Ok(())
}

async fn require_sandbox(context: &Context) -> Result<(), String> {
    if context.runner.launcher(context, Placement::Local).await?.is_isolated() {
        return Ok(());
    }
    Err("an image needs a sandbox, and this platform has none; see `nilas doctor`, or deploy code \
         with main"
        .to_owned())
}

fn check_files(context: &Context, record: &Record) -> Result<()> {
    let files = runner::file_grants(context, record)?;
    let locations = context.tables.locations();
    for bucket in files.iter().map(|it| &it.bucket) {
        if locations.folder(&format!("s3://{bucket}/files/")).is_none() {
            let message =
                format!("the node does not serve the bucket {bucket}; add it to buckets.allow");
            return Err(ErrorKind::InvalidInput.error(message));
        }
    }
    if !files.is_empty() {
        runner::credentials_for(context, Vec::new(), files, &record.name, record.timeout())?;
    }
    Ok(())
}

async fn check_secrets(context: &Context, record: &Record, lines: &Lines) -> Result<()> {
    for (key, name) in record.needed_secrets() {
        context.secret(name).await.map_err(|error| lines.error(&key, error))?;
    }
    Ok(())
}

pub(super) async fn exists(tables: &Tables, name: &TableName) -> Result<bool> {
    match tables.load(name).await? {
        Some(table) if table.folders.is_empty() => Err(ErrorKind::InvalidInput.error(format!(
            "the node does not serve the bucket of {name}; add it to buckets.allow"
        ))),
        table => Ok(table.is_some()),
    }
}

/// Normalises the names of the granted tables, and returns each with its path in the file.
fn granted_tables(tables: &Tables, record: &mut Record) -> Vec<(String, TableName)> {
    let mut granted = Vec::new();
    for (key, names) in [("read", &mut record.grants.read), ("write", &mut record.grants.write)] {
        for (index, name) in names.iter_mut().enumerate() {
            *name = tables.normalise(name.clone());
            granted.push((format!("grants.{key}.{index}"), name.clone()));
        }
    }
    granted
}

/// The same for the subjects of commit triggers. As in the events, the catalog becomes part of the source.
fn watched_tables(
    tables: &Tables,
    record: &mut Record,
    lines: &Lines,
) -> Result<Vec<(String, TableName)>> {
    let mut watched = Vec::new();
    for (index, trigger) in record.triggers.iter_mut().enumerate() {
        let Trigger::Event { event_type, source, subject: Some(subject), .. } = trigger else {
            continue;
        };
        if event_type != COMMIT_TYPE {
            continue;
        }
        let path = format!("trigger.{index}.subject");
        let mut name: TableName = subject.parse().map_err(|cause| lines.error(&path, cause))?;
        let in_source = source.as_deref().and_then(|it| it.strip_prefix(CATALOG_SOURCE));
        let catalog = name
            .catalog
            .take()
            .unwrap_or_else(|| in_source.unwrap_or(tables.default_catalog()).to_owned());
        let expected = format!("{CATALOG_SOURCE}{catalog}");
        if *source.get_or_insert_with(|| expected.clone()) != expected {
            let message =
                format!("this table's commits have the source {expected:?}; remove this line");
            return Err(lines.error(&format!("trigger.{index}.source"), message).into());
        }
        *subject = name.to_string();
        watched.push((path, tables.normalise(TableName { catalog: Some(catalog), ..name })));
    }
    Ok(watched)
}
