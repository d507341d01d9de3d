//! A set of row positions, as a bitmap.
//! Bit `row % 64` of word `row / 64` stands for a row, as in Arrow.

/// A set of rows of one file. It grows as needed.
#[derive(Clone, Debug, Default)]
pub struct RowSet {
    words: Vec<u64>,
}

impl RowSet {
    /// An empty set with space for `rows` rows.
    pub fn none(rows: usize) -> RowSet {
        RowSet { words: vec![0; rows.div_ceil(64)] }
    }

    /// The rows `0..rows`.
    pub fn all(rows: usize) -> RowSet {
        let words =
            (0..rows).step_by(64).map(|first| u64::MAX >> (first + 64).saturating_sub(rows));
        RowSet { words: words.collect() }
    }

    /// The set with these bits.
    pub(crate) fn from_words(words: Vec<u64>) -> RowSet {
        RowSet { words }
    }

    /// Adds a row, and returns whether it is new.
    #[inline]
    pub fn insert(&mut self, row: u32) -> bool {
        let at = row as usize / 64;
        if at >= self.words.len() {
            self.words.resize(at + 1, 0);
        }
        let before = self.words[at];
        self.words[at] |= 1 << (row % 64);
        self.words[at] != before
    }

    /// Removes a row, and returns whether it was there.
    pub fn remove(&mut self, row: u32) -> bool {
        let is_present = self.contains(row);
        if is_present {
            self.words[row as usize / 64] ^= 1 << (row % 64);
        }
        is_present
    }

    /// Whether the row is in the set.
    #[inline]
    pub fn contains(&self, row: u32) -> bool {
        self.words.get(row as usize / 64).is_some_and(|word| word >> (row % 64) & 1 == 1)
    }

    /// Keeps only the rows that are also in `other`.
    pub(crate) fn intersect(&mut self, other: &RowSet) {
        self.words.truncate(other.words.len());
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word &= other);
    }

    /// Removes the rows that are in `other`.
    pub(crate) fn subtract(&mut self, other: &RowSet) {
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word &= !other);
    }

    /// The number of rows.
    pub fn count(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The rows in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        let (mut words, mut word, mut first) = (self.words.iter().enumerate(), 0_u64, 0);
        std::iter::from_fn(move || {
            if word == 0 {
                let (at, next) = words.find(|it| *it.1 != 0)?;
                (first, word) = (at as u32 * 64, *next);
            }
            let row = first + word.trailing_zeros();
            word &= word - 1;
            Some(row)
        })
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<RowSet>() + self.words.capacity() * 8
    }

    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }
}
