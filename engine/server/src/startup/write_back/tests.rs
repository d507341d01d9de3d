//! Real store files: what is formatted, what is reused, and what is refused without a change.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;

use nilas_base::GIB;
use nilas_config::{Inputs, Order, load};
use nilas_ec::store::batch::{self, Item};
use nilas_ec::store::{BYTES_MIN, Key, PAGE_BYTES};
use nilas_ec::{StreamId, wire};

use super::*;

const FLAGS: [&str; 6] = [
    "--shards=2",
    "--origin.kind=s3",
    "--origin.endpoint=http://127.0.0.1:1",
    "--origin.credentials=anonymous",
    "--write_back.bytes=256MiB",
    "--write_back.layout=lake/layout",
];

/// `changes` replace the flags of the same name.
fn try_config(path: &Path, changes: &[&str]) -> Option<Config> {
    let name = |flag: &str| flag.split('=').next().unwrap().to_owned();
    let kept = FLAGS.iter().filter(|flag| changes.iter().all(|it| name(it) != name(flag)));
    let mut arguments: Vec<String> = kept.chain(changes).map(|it| (*it).to_owned()).collect();
    arguments.push(format!("--write_back.path={}", path.display()));
    match load(&Inputs { arguments, ..Inputs::default() }) {
        Ok(Order::Run { config, .. }) => Some(*config),
        _ => None,
    }
}

fn config(path: &Path, changes: &[&str]) -> Config {
    try_config(path, changes).expect("the flags are valid")
}

fn start(path: &Path, changes: &[&str]) -> Result<(File, Superblock), String> {
    let config = config(path, changes);
    let opened = open(&config, config.write_back.as_ref().unwrap());
    opened.map(|(file, superblock, _)| (file, superblock)).map_err(|finding| finding.to_string())
}

fn prospect(path: &Path, changes: &[&str]) -> Result<Prospect, String> {
    check(&config(path, changes), false).unwrap().map_err(|finding| finding.to_string())
}

fn writable(path: &Path) -> std::fs::File {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// Writes the first batch of the last lane, with one value.
fn put(path: &Path, superblock: &Superblock, key: Key, value: bytes::Bytes) {
    let lane = superblock.lane(superblock.lanes - 1);
    let batch = batch::encode(&lane, 0, vec![Item::new(key, value)]);
    writable(path).write_all_at(&batch.pieces.concat(), lane.file_offset(0)).unwrap();
}

fn put_record(path: &Path, superblock: &Superblock) {
    put(path, superblock, Key::Record(StreamId(1), 1, 0), "record".into());
}

/// Checks that a check and a start both refuse the file with `cause`, and that neither changes it.
fn assert_refused(path: &Path, changes: &[&str], cause: &str) {
    let state = || {
        let (facts, mut head) = (path.metadata().unwrap(), vec![0; MIB as usize]);
        let count = writable(path).read_at(&mut head, 0).unwrap();
        (facts.len(), facts.mode(), facts.modified().unwrap(), count, head)
    };
    let before = state();
    for error in [prospect(path, changes).err(), start(path, changes).err()] {
        let error = error.unwrap_or_else(|| panic!("not refused: {cause}"));
        assert!(error.contains(cause) && error.contains(path.to_str().unwrap()), "{error}");
    }
    assert!(before == state(), "the file was changed: {cause}");
}

#[test]
fn a_missing_file_is_formatted_once_and_then_reused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(STORE_FILE_NAME);
    let action = prospect(directory.path(), &[]).unwrap().action();
    assert_eq!(action, format!("format the write-back store {} (256MiB)", path.display()));
    assert!(!path.exists(), "a check creates nothing");
    let superblock = start(directory.path(), &[]).unwrap().1;
    let facts = path.metadata().unwrap();
    assert_eq!((facts.len(), facts.mode() & 0o777), (BYTES_MIN, 0o600));
    assert!(facts.blocks() * 512 >= BYTES_MIN, "it is allocated");
    for (offset, page) in superblock.initial_pages() {
        let mut found = vec![0; page.len()];
        writable(&path).read_exact_at(&mut found, offset).unwrap();
        assert!(found == page, "the page at {offset}");
    }
    let action = prospect(&path, &[]).unwrap().action();
    assert!(action.starts_with("reuse") && action.contains(&superblock.store.to_string()));
    assert_eq!(start(&path, &[]).unwrap().1, superblock);
    assert_ne!(start(&directory.path().join("second"), &[]).unwrap().1.store, superblock.store);
}

#[test]
fn a_store_keeps_its_size_and_outlives_other_changes_of_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let superblock = start(&path, &["--write_back.bytes=300MiB"]).unwrap().1;
    put_record(&path, &superblock);
    let group =
        ["--bucket_group.buckets=raw", "--bucket_group.kind=local", "--bucket_group.path=src"];
    for changes in [&["--write_back.bytes=1GiB"][..], &["--shards=5"], &group] {
        assert_eq!(start(&path, changes).unwrap().1, superblock, "{changes:?}");
        assert_eq!(path.metadata().unwrap().len(), superblock.bytes);
    }
    let warns = |size| {
        let warnings = prospect(&path, &[size]).unwrap().warnings;
        warnings.iter().any(|it| it.to_string().contains("It keeps its size"))
    };
    assert!(warns("--write_back.bytes=1GiB") && !warns("--write_back.bytes=300MiB"));
}

#[test]
fn empty_and_zeroed_files_are_formatted_and_made_private() {
    for length in [0, 100, 2 * MIB] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        writable(&path).set_len(length).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
        assert_eq!(start(&path, &[]).unwrap().1.bytes, BYTES_MIN);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }
}

#[test]
fn formatting_that_was_interrupted_before_the_superblock_starts_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let first = start(&path, &[]).unwrap().1;
    content::begin_formatting(&writable(&path)).unwrap();
    let second = start(&path, &[]).unwrap().1;
    assert_ne!(second.store, first.store);
    assert_eq!(start(&path, &[]).unwrap().1, second);
}

#[test]
fn other_data_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (offset, cause) in [(0, "contains other data"), (MIB - 1, "is not blank")] {
        let path = directory.path().join(offset.to_string());
        writable(&path).write_all_at(b"x", offset).unwrap();
        assert_refused(&path, &[], cause);
    }
}

#[test]
fn a_store_of_another_layout_or_origin_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    put_record(&path, &start(&path, &[]).unwrap().1);
    for change in [
        "--write_back.layout=lake/other",
        "--write_back.layout=other/layout",
        "--origin.endpoint=http://127.0.0.1:2",
    ] {
        assert_refused(&path, &[change], "belongs to another cluster");
    }
    start(&path, &["--write_back.layout=s3://lake/layout"]).unwrap();
}

#[test]
fn a_store_with_relative_paths_is_recognised_however_they_are_written_later() {
    let ids = |store: &str, origin: &str| {
        let kept = FLAGS.iter().filter(|flag| !flag.starts_with("--origin."));
        let mut arguments: Vec<String> = kept.map(|flag| (*flag).to_owned()).collect();
        arguments.push("--origin.kind=local".to_owned());
        arguments.extend([format!("--origin.path={origin}"), format!("--write_back.path={store}")]);
        let Ok(Order::Run { config, .. }) = load(&Inputs { arguments, ..Inputs::default() }) else {
            panic!("the flags are invalid");
        };
        ClusterIds::of(&config, config.write_back.as_ref().unwrap()).ok().unwrap()
    };
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let here = std::env::current_dir().unwrap();
    let root = vec![".."; here.components().count()].join("/");
    let [origin, other] = directories.each_ref().map(|it| format!("{root}{}", it.path().display()));
    let ClusterIds { stored, absolute, .. } = ids("store", &origin);
    assert_ne!(stored, absolute);
    assert!(ids("/disk/store", &origin).has(stored));
    assert!(ids("store", &format!("./{origin}/")).has(stored));
    assert!(ids("store", here.join(&origin).to_str().unwrap()).has(stored));
    assert!(!ids("store", &other).has(stored));
}

#[test]
fn a_store_is_formatted_again_for_other_settings_unless_it_has_seen_logs_or_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let layout = |has_logs: bool| wire::encode(&(1_u64, 2_u64, has_logs));
    for typo in [
        "--write_back.bytes=300MiB",
        "--write_back.layout=lake/other",
        "--origin.endpoint=http://127.0.0.1:2",
    ] {
        let mistyped = start(&path, &[typo]).unwrap().1;
        put(&path, &mistyped, Key::Layout, layout(false));
        assert!(prospect(&path, &[]).unwrap().action().starts_with("format"), "{typo}");
        assert_ne!(start(&path, &[]).unwrap().1.store, mistyped.store);
        assert_eq!(path.metadata().unwrap().len(), BYTES_MIN);
    }
    let (superblock, other) = (start(&path, &[]).unwrap().1, ["--write_back.layout=lake/other"]);
    put(&path, &superblock, Key::Layout, layout(true));
    assert_refused(&path, &other, "belongs to another cluster");
    put(&path, &superblock, Key::Layout, layout(false));
    for offset in superblock.lane(0).tail_offsets() {
        writable(&path).write_all_at(b"damage", offset).unwrap();
    }
    assert_refused(&path, &other, "belongs to another cluster");
}

#[test]
fn a_damaged_or_newer_store_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let (_, good) = start(&path, &[]).unwrap().1.initial_pages().pop().unwrap();
    let file = writable(&path);
    for (at, cause) in [(8, "has format version"), (20, "has a damaged superblock")] {
        let mut page = good.clone();
        page[at] ^= 0x40;
        file.write_all_at(&page, 0).unwrap();
        assert_refused(&path, &[], cause);
    }
    for zeroed_bytes in [PAGE_BYTES, MIB] {
        file.write_all_at(&vec![0; zeroed_bytes as usize], 0).unwrap();
        assert_refused(&path, &[], "has no superblock but is not blank");
    }
    file.write_all_at(&good, 0).unwrap();
    file.set_len(BYTES_MIN - 1).unwrap();
    assert_refused(&path, &[], "is truncated");
}

#[test]
fn an_open_store_is_locked_and_uses_direct_io_where_its_filesystem_can() {
    let directory = tempfile::tempdir().unwrap();
    let (file, _) = start(directory.path(), &[]).unwrap();
    let file = file.as_std().unwrap();
    let is_direct = rustix::fs::fcntl_getfl(file).unwrap().contains(rustix::fs::OFlags::DIRECT);
    assert_eq!(is_direct, space::expected_access(file).is_direct());
    let error = start(directory.path(), &[]).err().unwrap();
    assert!(error.contains("is in use by another process"), "{error}");
    assert!(check(&config(directory.path(), &[]), true).unwrap().is_ok(), "a doctor can read it");
}

#[test]
fn a_path_that_cannot_hold_the_store_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    std::os::unix::fs::symlink("absent", root.join("link")).unwrap();
    std::os::unix::net::UnixListener::bind(root.join("socket")).unwrap();
    std::fs::create_dir(root.join("raw")).unwrap();
    let origin = format!("--bucket_group.path={}", root.display());
    let group = ["--bucket_group.buckets=raw", "--bucket_group.kind=local", &origin];
    for (name, changes, cause) in [
        ("absent/store", &[][..], "does not exist"),
        ("absent/", &[], "does not exist"),
        ("link", &[], "does not exist"),
        ("socket", &[], "is not a file"),
        ("raw/store", &group, "would serve it as an object"),
        ("huge", &["--write_back.bytes=1000TiB"], "MiB free"),
    ] {
        let path = root.join(name);
        for error in [prospect(&path, changes).err(), start(&path, changes).err()] {
            assert!(error.as_ref().is_some_and(|it| it.contains(cause)), "{name}: {error:?}");
        }
    }
    assert!(!root.join("absent").exists());
}

#[test]
fn the_configuration_and_the_format_agree_on_the_smallest_store() {
    let accepts = |bytes: u64| {
        try_config(Path::new("store"), &[&format!("--write_back.bytes={bytes}")]).is_some()
    };
    assert!(accepts(BYTES_MIN) && !accepts(BYTES_MIN - 1));
}

#[test]
fn memory_grows_with_the_shards_and_the_store_but_the_logs_are_bounded() {
    let memory = |changes| memory_bytes(&config(Path::new("store"), changes));
    assert_eq!(memory(&[]) / MIB, 48 + 32);
    assert_eq!(memory(&["--write_back.bytes=1000GiB", "--shards=1"]), 24 * MIB + GIB + 256 * MIB);
}
