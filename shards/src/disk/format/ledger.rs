//! A journal's ledger is its commit record. It names the first live batch and the last durable one.
//! Those batches are synced before the ledger is written, so a missing one means that data was
//! lost.

use super::batch::is_begun;
use super::field::{FieldReader, FieldWriter};
use super::page::{PAGE_BYTES, is_sealed, seal};
use super::{DeviceId, FORMAT_VERSION, Generation, NUMBER_MAX, Unreadable};

const MAGIC: [u8; 4] = *b"NLDG";
const CHECKSUM_PLACE: usize = 8;

/// One page, which is written to two places. The latest ledger, by generation and then sequence, is
/// authoritative.
///
/// | bytes | field |
/// |---|---|
/// | 4 | magic |
/// | 2 | version of the format |
/// | 2 | number of the area in the superblock's table |
/// | 4 | checksum of the page |
/// | 16 | the device's id |
/// | 16 | ID of the owner |
/// | 4 | its own page in the area |
/// | 4 | 1 if the journal is void, or else 0 |
/// | 8 | generation of the journal |
/// | 8 | sequence: the number of earlier ledgers |
/// | 8 | number of the first live batch |
/// | 8 | number of the last durable batch |
/// | 4 | page of the first live batch |
/// | 4 | checksum of the last durable batch |
///
/// All fields are in the first 512 bytes, so a write cannot be torn. The checksum of the last batch
/// covers all earlier ones, because each batch holds the checksum of its predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub device: DeviceId,
    /// The area's number in the superblock's table.
    pub area: u16,
    /// The ID of the journal's owner.
    pub owner: [u8; 16],
    /// The generation that wrote the ledger. Batches after the last durable one must have the same
    /// generation.
    pub generation: Generation,
    /// The number of earlier ledgers.
    pub sequence: u64,
    /// The number of the first live batch, or `durable + 1` if there is none yet.
    pub first: u64,
    /// The page at which batch `first` begins, or will begin.
    pub first_page: u32,
    /// The number of the last durable batch, or `first - 1` if there is none.
    pub durable: u64,
    /// The checksum of batch `durable`.
    pub durable_checksum: u32,
    /// Whether all batches are invalid, because the journal was damaged or could not be written and
    /// is now stale.
    pub is_void: bool,
}

impl Ledger {
    /// Whether a page starts like a ledger of this device and format version. The checksum is not
    /// verified.
    pub(crate) fn is_begun(page: &[u8], device: DeviceId) -> bool {
        is_begun(page, MAGIC, device)
    }

    /// Orders the ledgers of an area. The greatest is the latest.
    pub(crate) fn age(&self) -> (Generation, u64) {
        (self.generation, self.sequence)
    }

    /// Encodes the copy for `page`.
    pub(crate) fn encode(&self, page: u32) -> Vec<u8> {
        let mut bytes = vec![0; PAGE_BYTES];
        let mut fields = FieldWriter::new(&mut bytes);
        fields.bytes(&MAGIC).u16(FORMAT_VERSION).u16(self.area).u32(0);
        fields.bytes(&self.device.0).bytes(&self.owner).u32(page).u32(self.is_void.into());
        fields.u64(self.generation.0).u64(self.sequence);
        fields.u64(self.first).u64(self.durable);
        fields.u32(self.first_page).u32(self.durable_checksum);
        seal(&mut bytes, CHECKSUM_PLACE);
        bytes
    }

    /// Decodes the copy at `page` of `area` on `device`.
    ///
    /// # Errors
    /// If there is no intact ledger that was written for that position.
    pub(crate) fn decode(
        bytes: &[u8],
        device: DeviceId,
        area: u16,
        page: u32,
    ) -> Result<Ledger, Unreadable> {
        if bytes.len() < PAGE_BYTES || bytes[..MAGIC.len()] != MAGIC {
            return Err(Unreadable::Foreign);
        }
        let bytes = &bytes[..PAGE_BYTES];
        let mut fields = FieldReader::new(&bytes[MAGIC.len()..]);
        let (version, stored_area, _checksum) = (fields.u16(), fields.u16(), fields.u32());
        if version != FORMAT_VERSION {
            return Err(Unreadable::Version(version));
        }
        if !is_sealed(bytes, CHECKSUM_PLACE) {
            return Err(Unreadable::Checksum);
        }
        let (stored_device, owner) = (DeviceId(fields.array()), fields.array());
        let (stored_page, void) = (fields.u32(), fields.u32());
        if (stored_device, stored_area, stored_page) != (device, area, page) {
            return Err(Unreadable::Misplaced);
        }
        let (generation, sequence) = (Generation(fields.u64()), fields.u64());
        let (first, durable) = (fields.u64(), fields.u64());
        let (first_page, durable_checksum) = (fields.u32(), fields.u32());
        let ledger = Ledger {
            device,
            area,
            owner,
            generation,
            sequence,
            first,
            first_page,
            durable,
            durable_checksum,
            is_void: void == 1,
        };
        if void <= 1 && ledger.is_possible() { Ok(ledger) } else { Err(Unreadable::Impossible) }
    }

    fn is_possible(&self) -> bool {
        let numbers = [self.generation.0, self.sequence, self.durable];
        numbers.iter().all(|number| *number <= NUMBER_MAX)
            && (1..=self.durable + 1).contains(&self.first)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DEVICE: DeviceId = DeviceId([5; 16]);
    const LEDGER: Ledger = Ledger {
        device: DEVICE,
        area: 2,
        owner: [8; 16],
        generation: Generation(4),
        sequence: 90,
        first: 17,
        first_page: 33,
        durable: 20,
        durable_checksum: 0x0102_0304,
        is_void: false,
    };

    fn decode(bytes: &[u8]) -> Result<Ledger, Unreadable> {
        Ledger::decode(bytes, DEVICE, 2, 1)
    }

    #[test]
    fn a_ledger_is_valid_only_at_its_position() {
        let bytes = LEDGER.encode(1);
        assert_eq!(decode(&bytes), Ok(LEDGER));
        let elsewhere = Err(Unreadable::Misplaced);
        assert_eq!(Ledger::decode(&bytes, DEVICE, 2, 0), elsewhere);
        assert_eq!(Ledger::decode(&bytes, DEVICE, 1, 1), elsewhere);
        assert_eq!(Ledger::decode(&bytes, DeviceId([6; 16]), 2, 1), elsewhere);
        assert_eq!(decode(&[0; PAGE_BYTES]), Err(Unreadable::Foreign));
        assert_eq!(decode(&bytes[..PAGE_BYTES - 1]), Err(Unreadable::Foreign));
        assert!(Ledger::is_begun(&bytes, DEVICE));
        assert!(!Ledger::is_begun(&bytes, DeviceId([6; 16])));
    }

    #[test]
    fn a_void_ledger_says_so() {
        let void = Ledger { is_void: true, ..LEDGER };
        assert_eq!(decode(&void.encode(1)), Ok(void));
    }

    #[test]
    fn an_empty_ledger_is_valid_and_inconsistent_ones_are_not() {
        let with = |first, durable| decode(&Ledger { first, durable, ..LEDGER }.encode(1));
        assert!(with(1, 0).is_ok());
        assert!(with(21, 20).is_ok());
        let impossible = Err(Unreadable::Impossible);
        assert_eq!(with(22, 20), impossible);
        assert_eq!(with(0, 0), impossible);
        assert_eq!(with(0, 20), impossible);
        assert_eq!(with(1, u64::MAX), impossible);
        assert_eq!(decode(&Ledger { sequence: u64::MAX, ..LEDGER }.encode(1)), impossible);
    }

    #[test]
    fn all_of_it_is_in_the_first_sector() {
        let bytes = Ledger { durable_checksum: u32::MAX, ..LEDGER }.encode(1);
        assert!(bytes[512..].iter().all(|byte| *byte == 0));
    }

    proptest! {
        #[test]
        fn every_flipped_bit_is_detected(at in 0..PAGE_BYTES, bit in 0_u8..8) {
            let mut bytes = LEDGER.encode(1);
            bytes[at] ^= 1 << bit;
            prop_assert!(decode(&bytes).is_err());
        }

        #[test]
        fn any_bytes_are_refused_without_a_panic(mut bytes: Vec<u8>) {
            bytes.resize(PAGE_BYTES, 3);
            FieldWriter::new(&mut bytes).bytes(&MAGIC).u16(FORMAT_VERSION).u16(2);
            prop_assert!(decode(&bytes).is_err());
            // As if a faulty program had written it.
            FieldWriter::new(&mut bytes[12..]).bytes(&DEVICE.0);
            FieldWriter::new(&mut bytes[44..]).u32(1);
            seal(&mut bytes, CHECKSUM_PLACE);
            let _ = decode(&bytes);
        }
    }
}
