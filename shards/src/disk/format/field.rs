//! Sequential little-endian encoding and decoding of fixed layouts. The caller knows the length of
//! each structure, so a buffer that is too short is a bug and panics.

/// Writes fields from a buffer's beginning on.
pub(crate) struct FieldWriter<'a> {
    rest: &'a mut [u8],
}

impl<'a> FieldWriter<'a> {
    pub(crate) fn new(bytes: &'a mut [u8]) -> FieldWriter<'a> {
        FieldWriter { rest: bytes }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut FieldWriter<'a> {
        let (now, later) = std::mem::take(&mut self.rest).split_at_mut(bytes.len());
        now.copy_from_slice(bytes);
        self.rest = later;
        self
    }

    pub(crate) fn u16(&mut self, number: u16) -> &mut FieldWriter<'a> {
        self.bytes(&number.to_le_bytes())
    }

    pub(crate) fn u32(&mut self, number: u32) -> &mut FieldWriter<'a> {
        self.bytes(&number.to_le_bytes())
    }

    pub(crate) fn u64(&mut self, number: u64) -> &mut FieldWriter<'a> {
        self.bytes(&number.to_le_bytes())
    }
}

/// Reads fields from a buffer's beginning on.
pub(crate) struct FieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> FieldReader<'a> {
        FieldReader { rest: bytes }
    }

    pub(crate) fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (now, later) = self.rest.split_at(count);
        self.rest = later;
        now
    }

    pub(crate) fn array<const COUNT: usize>(&mut self) -> [u8; COUNT] {
        let (now, later) =
            self.rest.split_first_chunk().expect("the caller knows how long a structure is");
        self.rest = later;
        *now
    }

    pub(crate) fn u16(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    pub(crate) fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.array())
    }

    pub(crate) fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }
}
