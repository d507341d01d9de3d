//! Makes the footers of Dremio's old Parquet writer readable. It stored a list in field 15 of a column's
//! metadata, which Parquet has since given to a number. Other readers skip a field of the wrong type, and
//! this decoder does not, so the field is given a number that means nothing.

/// The types of Thrift's compact protocol that this needs to tell apart.
const LIST: u8 = 9;
const STRUCT: u8 = 12;
/// The field numbers from the footer down to that list: row groups, columns, metadata.
const PATH: [u64; 4] = [4, 1, 3, 15];
const DEPTH_MAX: usize = 16;

/// A copy of the footer without meaning in those fields, unless it is damaged.
pub(crate) fn without_own_fields(footer: &[u8]) -> Option<Vec<u8>> {
    let mut walk = Walk { bytes: footer.to_vec(), at: 0, path: Vec::new() };
    walk.value(STRUCT, 0)?;
    Some(walk.bytes)
}

struct Walk {
    bytes: Vec<u8>,
    at: usize,
    path: Vec<u64>,
}

impl Walk {
    /// Passes one value. Each takes at least a byte, so the loops end with the footer.
    fn value(&mut self, kind: u8, depth: usize) -> Option<()> {
        match kind {
            _ if depth > DEPTH_MAX => None,
            // A Boolean in a list, or a byte.
            1..=3 => self.byte().map(drop),
            4..=6 => self.number().map(drop),
            7 => self.skip(8),
            8 => self.number().and_then(|length| self.skip(length)),
            LIST => {
                let header = self.byte()?;
                let count = if header >> 4 == 15 { self.number()? } else { u64::from(header >> 4) };
                (0..count).try_for_each(|_| self.value(header & 15, depth + 1))
            }
            STRUCT => self.fields(depth),
            _ => None,
        }
    }

    /// A field's header has the distance to the number of the field before it, and its type.
    fn fields(&mut self, depth: usize) -> Option<()> {
        let mut number = 0;
        loop {
            let header = self.byte()?;
            let (distance, kind) = (header >> 4, header & 15);
            if header == 0 {
                return Some(());
            }
            number = if distance == 0 { self.number()? / 2 } else { number + u64::from(distance) };
            self.path.push(number);
            if self.path == PATH && kind == LIST && distance > 0 {
                self.bytes[self.at - 1] = 0xf0 | LIST;
            }
            // The type of a Boolean field is its value.
            if kind > 2 {
                self.value(kind, depth + 1)?;
            }
            self.path.pop();
        }
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn skip(&mut self, bytes: u64) -> Option<()> {
        self.at = self.at.checked_add(usize::try_from(bytes).ok()?)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_list_is_renumbered() {
        let footer = |field: &[u8]| [b"\x49\x1c\x19\x1c\x3c\xd5\x02", field, b"\0\0\0\0"].concat();
        assert_eq!(without_own_fields(&footer(b"\x29\x15\x02")), Some(footer(b"\xf9\x15\x02")));
        assert_eq!(without_own_fields(&footer(b"\x25\x02")), Some(footer(b"\x25\x02")));
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = without_own_fields(&bytes);
        }
    }
}
