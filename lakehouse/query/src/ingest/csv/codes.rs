//! Tells codes such as the releases 1.1 and 1.10 from numbers, which would make them equal.
//! Only columns whose survey shows fractions with and without trailing zeros are read once more for this.

use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Field};
use futures::TryStreamExt;
use nilas_base::HashMap;

use crate::error::Result;
use crate::ingest::shown;
use crate::ingest::source::{Part, Wanted};

/// Different fractions that are remembered, in all columns together. A set of codes has fewer.
const SPELLINGS_MAX: usize = 1 << 16;

/// Makes text of each of the `doubtful` columns in which two spellings would become one number.
/// Each gets a note, since the next file may have the other spelling.
pub(crate) async fn settle(
    parts: &[Part],
    fields: &mut [Field],
    doubtful: &[usize],
    notes: &mut Vec<String>,
) -> Result<()> {
    if doubtful.is_empty() {
        return Ok(());
    }
    let as_text = |&index: &usize| Arc::new(fields[index].clone().with_data_type(DataType::Utf8));
    let wanted = Wanted::all_rows(doubtful.iter().map(as_text).collect());
    let mut spellings = Spellings::default();
    for part in parts {
        let mut batches = part.read(wanted.clone(), true);
        while let Some(batch) = batches.try_next().await? {
            for (&index, values) in doubtful.iter().zip(batch.columns()) {
                values.as_string::<i32>().iter().flatten().for_each(|it| spellings.add(index, it));
            }
        }
    }
    for &index in doubtful {
        let name = shown(fields[index].name());
        let Some([one, other]) = spellings.clashes.get(&index) else {
            notes.push(number_note(fields[index].name()));
            continue;
        };
        fields[index].set_data_type(DataType::Utf8);
        notes.push(format!(
            "column {name} stays text: {one} and {other} would become one number; if they are, \
             name the decimal mark with the option decimal"
        ));
    }
    Ok(())
}

/// The note for a column that may hold codes, but is read as numbers.
pub(crate) fn number_note(name: &str) -> String {
    format!(
        "column {} has fractions with and without trailing zeros, and was read as numbers; if 1.1 \
         and 1.10 are different codes there, name the column with the option text",
        shown(name)
    )
}

#[derive(Default)]
struct Spellings {
    /// The trailing zeros with which a column has had a fraction.
    zeros: HashMap<(usize, String), usize>,
    /// For each column, the first two spellings of one number.
    clashes: HashMap<usize, [String; 2]>,
}

impl Spellings {
    fn add(&mut self, column: usize, value: &str) {
        let value = value.trim();
        let bare = value.trim_end_matches('0');
        let is_fraction = bare.contains(['.', ',']) && !bare.ends_with(['.', ',']);
        if !is_fraction || bare.contains(['e', 'E']) || self.clashes.contains_key(&column) {
            return;
        }
        let (key, zeros) = ((column, bare.to_owned()), value.len() - bare.len());
        match self.zeros.get(&key) {
            Some(&known) if known != zeros => {
                let earlier = format!("{bare}{}", "0".repeat(known));
                self.clashes.insert(column, [shown(&earlier), shown(value)]);
            }
            None if self.zeros.len() < SPELLINGS_MAX => {
                self.zeros.insert(key, zeros);
            }
            _ => {}
        }
    }
}
