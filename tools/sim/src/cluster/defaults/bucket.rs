//! The keys of a run, and the rights that the users start with. Whether a name is write-once is stated here, and not
//! taken from the node's own rules.

use nilas_base::{Monotonic, Rng};

use super::User;
use crate::cluster::Scene;
use crate::cluster::rights::{Access, Identity, Rights, Rule};
use crate::key::Nature::{Mutable, TableData};
use crate::key::{Key, KeyId, Nature, UUID};

pub(super) const ICEBERG_ROOT: &str = "db/t/";
/// No vended key may read this partition at first.
const DENIED_PARTITION: &str = "/p=2/";

/// A run has the keys of one of these. [`TableData`] marks the write-once files.
const LAYOUTS: [&[(&str, Nature)]; 4] = [
    &[
        ("db/t/metadata/00001-{uuid}.metadata.json", TableData),
        ("db/t/data/p=1/00000-0-{uuid}.parquet", TableData),
        ("db/t/data/p=2/00000-0-{uuid}.parquet", TableData),
        ("db/t/data/p=1/export.parquet", Mutable),
    ],
    &[
        ("db/t/metadata/v1.metadata.json", Mutable),
        ("db/t/metadata/accounts.avro", Mutable),
        ("db/t/data/p=1/snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet", TableData),
        ("db/t/data/p=2/{uuid}.parquet", TableData),
        ("db/t/data/{uuid}/part-0.parquet", Mutable),
    ],
    &[
        ("delta/_delta_log/00000000000000000000.json", Mutable),
        ("delta/_delta_log/_last_checkpoint", Mutable),
        ("delta/p=1/part-00000-{uuid}-c000.snappy.parquet", TableData),
        ("delta/p=2/part-00000-{uuid}-c000.snappy.parquet", TableData),
    ],
    &[
        ("plain/a", Mutable),
        ("hive/p=2/part-00000-{uuid}-c000.snappy.parquet", Mutable),
        ("docs/metadata/prices.csv.metadata.json", Mutable),
        ("docs/data/{uuid}.parquet", Mutable),
    ],
];

/// Adds the keys and the first rules to an empty history. Only here can the node's own identity be denied an object.
pub(super) fn fill(scene: &Scene, users: &[User], rng: &mut Rng) {
    let mut history = scene.history.borrow_mut();
    for (name, nature) in LAYOUTS[rng.below(LAYOUTS.len() as u64) as usize] {
        let key = Key { name: name.replace("{uuid}", UUID), nature: *nature };
        let key = history.add_key(key, &scene.scenario, rng);
        history.rights.encrypted.extend(rng.chance(1, 4).then_some(key));
        for user in users {
            let access = match user.identity {
                Identity::NODE if rng.chance(1, 10) => Access::Denied,
                Identity::NODE => Access::Full,
                _ if user.is_vended() && name.contains(DENIED_PARTITION) => Access::Denied,
                _ if rng.chance(1, 2) => Access::Full,
                _ => draw_access(&history.rights, key, rng),
            };
            let rule = Rule { identity: user.identity, key, access, since: Monotonic(0) };
            history.rights.rules.push(rule);
        }
    }
}

pub(super) fn draw_access(rights: &Rights, key: KeyId, rng: &mut Rng) -> Access {
    match rng.below(4) {
        0 | 1 => Access::Full,
        2 if rights.encrypted.contains(&key) => Access::WithoutKmsKey,
        _ => Access::Denied,
    }
}
