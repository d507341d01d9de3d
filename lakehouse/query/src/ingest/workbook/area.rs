//! Cells and ranges as a spreadsheet names them: `B3`, `B3:F200`, `B3:F` and `B:F`.
//! Positions are a row and a column, both counted from 0.

use std::ops::RangeInclusive;

use crate::ingest::COLUMNS_MAX;

const LETTERS: u32 = 26;

/// A rectangle of cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Area {
    pub rows: RangeInclusive<u32>,
    pub columns: RangeInclusive<u32>,
}

impl Area {
    /// A corner without a row extends to the sheet's edge.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim().replace('$', "").to_ascii_uppercase();
        let (first, last) = text.split_once(':')?;
        let (first, last) = (corner(first, 0)?, corner(last, u32::MAX)?);
        let area = Self { rows: first.0..=last.0, columns: first.1..=last.1 };
        (!area.rows.is_empty() && !area.columns.is_empty()).then_some(area)
    }

    pub(crate) fn contains(&self, (row, column): (u32, u32)) -> bool {
        self.rows.contains(&row) && self.columns.contains(&column)
    }
}

fn corner(text: &str, default_row: u32) -> Option<(u32, u32)> {
    let (letters, digits) = text.split_at(text.bytes().take_while(u8::is_ascii_uppercase).count());
    let column = letters.bytes().try_fold(0, |number: u32, letter| {
        Some(number * LETTERS + u32::from(letter - b'A') + 1).filter(|it| *it <= COLUMNS_MAX as u32)
    })?;
    let row = match digits {
        "" => default_row,
        _ => digits.parse::<u32>().ok()?.checked_sub(1)?,
    };
    Some((row, column.checked_sub(1)?))
}

/// A name such as `B3`.
pub(crate) fn cell_name((row, column): (u32, u32)) -> String {
    let (mut name, mut rest) = ((u64::from(row) + 1).to_string(), Some(column));
    while let Some(number) = rest {
        name.insert(0, char::from(b'A' + (number % LETTERS) as u8));
        rest = (number / LETTERS).checked_sub(1);
    }
    name
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_name_of_a_cell_reads_back(row in 0..1_u32 << 20, column in 0..1_u32 << 14) {
            let area = Area::parse(&format!("{}:xfd", cell_name((row, column))));
            prop_assert_eq!(area, Some(Area { rows: row..=u32::MAX, columns: column..=16_383 }));
        }

        #[test]
        fn no_text_panics(text in "[AZé09$:]{0,24}") {
            let _ = Area::parse(&text);
        }
    }
}
