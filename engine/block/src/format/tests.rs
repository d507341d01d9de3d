//! The stored formats against a model: what is written in any order of packs, trims and saved maps is read back,
//! and damage is an error. Version 1 is pinned byte by byte.

#[path = "../../../../net/fuzz/targets/block.rs"]
mod fuzz;

use std::collections::BTreeMap;

use futures_util::FutureExt;
use nilas_base::{ByteRange, Rng};
use nilas_ec::Durability;

use super::*;

const CHUNK: usize = CHUNK_BYTES as usize;
const CHUNKS: u32 = 12;
/// The last chunk is partly beyond the end.
const SIZE: usize = CHUNKS as usize * CHUNK - 512;

/// A device as its owner writes it, and what it should hold.
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    folder: Folder,
    head: Head,
    map: ChunkMap,
    model: Vec<u8>,
    last_id: u64,
    rng: Rng,
}

impl Bucket {
    fn new(seed: u64) -> Bucket {
        Bucket {
            objects: BTreeMap::new(),
            folder: Folder::new("p/", "disk", 1),
            head: Head::new(1, SIZE as u64, Durability::Local),
            map: ChunkMap::default(),
            model: vec![0; CHUNKS as usize * CHUNK],
            last_id: 0,
            rng: Rng::from_seed(seed),
        }
    }

    fn new_id(&mut self) -> ObjectId {
        self.last_id += 1;
        ObjectId(self.last_id)
    }

    fn write(&mut self, chunks: &[u32], lost_pages: u16) {
        let id = self.new_id();
        let mut pack = PackBuilder::new(1, id, chunks.len());
        for chunk in chunks {
            let content = &mut self.model[*chunk as usize * CHUNK..][..CHUNK];
            content.chunks_mut(509).for_each(|part| part[0] = self.rng.next_u64() as u8);
            pack.push(*chunk, content, lost_pages);
        }
        let (bytes, chunks) = pack.finish();
        let index = &bytes[PackIndex::range(chunks.len() as u8).start as usize..];
        assert_eq!(PackIndex::decode(&self.folder, id, index).unwrap().chunks, chunks);
        self.objects.insert(self.folder.pack_key(id), bytes);
        self.head.record(&mut self.map, vec![Change::Pack(id, chunks)]);
    }

    fn trim(&mut self, start: u32, end: u32) {
        self.model[start as usize * CHUNK..end as usize * CHUNK].fill(0);
        self.head.record(&mut self.map, vec![Change::Trim(start, end)]);
    }

    fn save_map(&mut self) {
        (self.head.map, self.head.changes) = (Vec::new(), Vec::new());
        let mut start = 0;
        loop {
            let id = self.new_id();
            let part = self.map.part(1, id, start, 5);
            let Some((last, ..)) = part.entries.last() else { return };
            start = last + 1;
            self.objects.insert(self.folder.map_key(id), part.encode());
            self.head.map.push(id);
        }
    }

    /// Writes the head, and deletes all that it does not need.
    fn commit(&mut self) {
        let is_needed = |(_, id)| self.map.uses(id) || self.head.map.contains(&id);
        self.objects.retain(|key, _| self.folder.parse(key).is_some_and(is_needed));
        self.objects.insert(head_key("p/", "disk"), self.head.encode());
    }
}

fn export(objects: &BTreeMap<String, Bytes>) -> Result<Vec<u8>, Error> {
    let get = async |key: String, range: Option<ByteRange>| {
        Ok(objects.get(&key).map(|bytes| {
            let limit = |offset: u64| bytes.len().min(offset as usize);
            range.map_or(bytes.clone(), |it| bytes.slice(limit(it.start)..limit(it.end)))
        }))
    };
    let image = Image::load("p/", "disk", &get).now_or_never().unwrap()?;
    let mut content = vec![0; image.size() as usize];
    for run in image.runs() {
        let bytes = image.read(&run, &get).now_or_never().unwrap()?;
        content[run.offset as usize..][..bytes.len()].copy_from_slice(&bytes);
    }
    Ok(content)
}

#[test]
fn the_needed_objects_hold_the_device_after_any_history() {
    for seed in 0..20 {
        let mut bucket = Bucket::new(seed);
        for _ in 0..25 {
            let start = bucket.rng.below(CHUNKS.into()) as u32;
            let end = start + 1 + bucket.rng.below((CHUNKS - start).into()) as u32;
            match bucket.rng.below(6) {
                0 => bucket.save_map(),
                1 => bucket.trim(start, end),
                _ => {
                    let is_written = |chunk: &u32| *chunk == start || bucket.rng.chance(2, 3);
                    let chunks: Vec<u32> = (start..end).filter(is_written).collect();
                    bucket.write(&chunks, 0);
                }
            }
            bucket.commit();
            assert!(export(&bucket.objects).unwrap() == bucket.model[..SIZE], "seed {seed}");
            let live: u32 = bucket.map.packs().map(|pack| pack.live).sum();
            assert_eq!(u64::from(live) * CHUNK_BYTES, bucket.head.allocated_bytes);
        }
    }
}

#[test]
fn a_run_of_any_alignment_needs_only_its_own_pages() {
    let mut bucket = Bucket::new(1);
    bucket.write(&[2, 3, 4], 0);
    let pack = &bucket.objects[&bucket.folder.pack_key(ObjectId(1))];
    for _ in 0..200 {
        let start = 2 * CHUNK_BYTES + bucket.rng.below(3 * CHUNK_BYTES);
        let range = ByteRange::new(start, start + 1 + bucket.rng.below(5 * CHUNK_BYTES - start));
        let run = bucket.map.first_run(range, 3).unwrap();
        let (stored, mut read) = (run.stored_range(), vec![0; range.len() as usize]);
        assert_eq!(stored.len(), range.rounded_out(PAGE_BYTES).len() / PAGE_BYTES * 4100);
        let damaged = run.unpack(1, &pack[stored.start as usize..stored.end as usize], &mut read);
        assert!(damaged.is_empty() && read == bucket.model[start as usize..range.end as usize]);
    }
}

#[test]
fn a_missing_truncated_changed_or_misplaced_object_is_an_error() {
    let mut bucket = Bucket::new(2);
    bucket.write(&[0, 1], 0);
    bucket.save_map();
    bucket.write(&[2, 3], 0);
    bucket.commit();
    assert_eq!(bucket.objects.len(), 4);
    for (key, bytes) in &bucket.objects {
        // Reads need no pack's index.
        let needed = bytes.len().min(PackIndex::range(2).start as usize);
        let mut variants =
            vec![None, Some(bytes.slice(..needed - 1)), Some(vec![0; needed].into())];
        variants.extend(bucket.objects.values().filter(|it| *it != bytes).cloned().map(Some));
        for _ in 0..30 {
            let mut changed = bytes.to_vec();
            changed[bucket.rng.below(needed as u64) as usize] ^= 1 << bucket.rng.below(8);
            variants.push(Some(changed.into()));
        }
        for variant in variants {
            let mut objects = bucket.objects.clone();
            objects.remove(key);
            objects.extend(variant.map(|bytes| (key.clone(), bytes)));
            let error = export(&objects).map(drop).unwrap_err();
            assert!(error.message.contains(key) || error.kind == ErrorKind::NotFound, "{error}");
        }
    }
}

#[test]
fn pages_that_were_marked_as_lost_stay_unreadable() {
    let mut bucket = Bucket::new(3);
    bucket.write(&[0], 1 << 15 | 1 << 2);
    let run = bucket.map.first_run(ByteRange::new(0, CHUNK_BYTES), 1).unwrap();
    let pack = &bucket.objects[&bucket.folder.pack_key(run.pack)];
    assert_eq!(run.unpack(1, pack, &mut vec![0; CHUNK]), [2, 15]);
}

#[test]
fn a_trim_that_frees_nothing_is_not_listed() {
    let mut bucket = Bucket::new(4);
    bucket.trim(0, CHUNKS);
    assert_eq!(bucket.head.changes, []);
}

fn record(sequence: u64, range: (u64, u64), offset: u64, data: Option<&[u8]>) -> Bytes {
    let range = ByteRange::new(range.0, range.1);
    let header = Record { is_trim: data.is_none(), incarnation: 1, sequence, range, offset };
    [&header.encode()[..], data.unwrap_or_default()].concat().into()
}

#[test]
fn a_replay_has_whole_writes_beyond_the_head_and_no_gaps() {
    let head = Head { sequence: 1, ..Head::new(1, 512, Durability::Local) };
    let log = [
        record(1, (0, 1), 0, Some(b"a")),
        // A crash cut this write short, and the next owner used its number again.
        record(2, (0, 9), 0, Some(b"torn")),
        record(2, (4, 8), 4, Some(b"bb")),
        record(2, (4, 8), 6, Some(b"cc")),
        record(3, (5, 512), 5, None),
    ];
    let all = [(4, 6, Some("bb")), (6, 8, Some("cc")), (5, 512, None)];
    let all = all.map(|(start, end, data)| (ByteRange::new(start, end), data.map(Bytes::from)));
    for (records, writes, sequence) in [(0, 0, 1), (2, 0, 1), (3, 0, 1), (4, 2, 2), (5, 3, 3)] {
        let expected = Replay { writes: all[..writes].to_vec(), sequence };
        assert_eq!(Replay::new("disk", &head, &log[..records]), Ok(expected));
    }
    for gap in [&log[3..], &log[4..]] {
        assert_eq!(Replay::new("disk", &head, gap).unwrap_err().kind, ErrorKind::Damaged);
    }
    let other = Head { incarnation: 2, ..head };
    assert_eq!(Replay::new("disk", &other, &log).unwrap().writes, []);
}

/// A head, a map part and a pack's index.
fn samples() -> [Bytes; 3] {
    let (name, map) = ("s".to_owned(), vec![ObjectId(2)]);
    let head = Head {
        revision: 3,
        epoch: 4,
        term: 5,
        allocated_bytes: 6,
        stored_bytes: 7,
        sequence: 8,
        map: map.clone(),
        changes: vec![Change::Pack(ObjectId(9), vec![10, 300]), Change::Trim(11, 12)],
        snapshots: vec![Snapshot { name, created_unix_seconds: 13, size_bytes: 512, map }],
        ..Head::new(1, 1024, Durability::Quorum)
    };
    let (packs, entries) = (vec![(ObjectId(9), 3)], vec![(10, 0, 1), (11, 0, 2)]);
    let part = MapPart { incarnation: 1, id: ObjectId(2), packs, entries };
    let mut pack = PackBuilder::new(1, ObjectId(2), 1);
    pack.push(300, &vec![0; CHUNK], 0);
    [head.encode(), part.encode(), pack.finish().0.slice(65_600..)]
}

#[test]
fn version_one_is_written_as_documented() {
    let expected: [&[u8]; 3] = [
        b"NILASBHD\x01\x01\x03\x04\x05\x00\x01\x80\x08\x06\x07\x08\x01\x02\
          \x02\x00\x09\x02\x0a\xac\x02\x01\x0b\x0c\x01\x01s\x0d\x80\x04\x01\x02",
        b"NILASBMP\x01\x01\x02\x01\x09\x03\x02\x0a\x00\x01\x0b\x00\x02",
        b"NILASBPK\x01\x01\x02\x01\xac\x02",
    ];
    for (found, expected) in samples().iter().zip(expected) {
        assert_eq!(*found, [expected, &checksum(expected).to_le_bytes()].concat());
    }
    let numbers = [1u64, 2, 3, 5, 4].map(u64::to_le_bytes);
    assert_eq!(record(2, (3, 5), 4, Some(b"x")), [&[1, 0], numbers.as_flattened(), b"x"].concat());
    let mut pack = PackBuilder::new(1, ObjectId(2), 1);
    pack.push(300, &vec![7; CHUNK], 0);
    let place = [1u64, 2, 300 * 16].map(u64::to_le_bytes);
    let sum = checksum(&[7; 4096]) ^ checksum(place.as_flattened());
    assert_eq!(pack.finish().0[4096..4100], sum.to_le_bytes());
}

#[test]
fn a_later_version_asks_for_an_upgrade() {
    let mut bytes = b"NILASBHD\x02".to_vec();
    bytes.extend(checksum(&bytes).to_le_bytes());
    assert!(Head::decode("head", &bytes).unwrap_err().message.contains("upgrade"));
}

#[test]
fn no_input_makes_a_decoder_panic() {
    let mut seeds = samples().map(|it| it[9..it.len() - 4].to_vec()).to_vec();
    let log = [record(1, (0, 4), 0, Some(b"ab")), record(1, (0, 4), 2, Some(b"cd"))];
    seeds.push(log.map(|record| [&[record.len() as u8], &record[..]].concat()).concat());
    let mut rng = Rng::from_seed(5);
    for mut input in seeds.into_iter().cycle().take(20_000) {
        for _ in 0..rng.below(4) {
            let at = rng.below(input.len() as u64) as usize;
            match rng.below(4) {
                0 => drop(input.splice(at..at, vec![0xff; rng.below(10) as usize])),
                1 => input[at] = rng.below(4) as u8,
                _ => input[at] = rng.next_u64() as u8,
            }
        }
        fuzz::run(&input);
    }
}

#[test]
fn version_two_is_written_as_documented_and_finds_the_objects_of_a_clone() {
    let ancestor = |device: &str, incarnation, epoch| Ancestor {
        device: device.to_owned(),
        snapshot: "s".to_owned(),
        incarnation,
        epoch,
    };
    let extension = Extension {
        ancestors: vec![ancestor("a", 5, 2), ancestor("b", 6, 3)],
        holds: vec![Hold { snapshot: "t".to_owned(), clone: "d".to_owned() }],
        ..Extension::new(9, Writers::Many)
    };
    let head = Head { epoch: 4, ..Head::new(7, 512, Durability::Local) };
    let (old, bytes) = (head.encode(), head.encode_with(Some(&extension)));
    let added = b"\x09\x01\x02\x01a\x01s\x05\x02\x01b\x01s\x06\x03\x01\x01t\x01d";
    let expected = [&b"NILASBHD\x02"[..], &old[9..old.len() - 4], added].concat();
    assert_eq!(bytes, [&expected[..], &checksum(&expected).to_le_bytes()].concat());
    assert_eq!(Head::decode("head", &bytes), Ok((head.clone(), Some(extension.clone()))));
    let lineage = Lineage::new("", "c", &head, Some(&extension));
    let holders = [1, 2, 3, 4].map(|epoch| lineage.folder(ObjectId::first(epoch)).incarnation);
    assert_eq!(holders, [5, 5, 6, 7]);
    for length in 0..expected.len() - 9 {
        fuzz::run(&expected[9..][..=length]);
    }
}
