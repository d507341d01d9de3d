//! What the name of a table's file shows. The node and `nilas-query` both decide by it which files are written only
//! once (docs/SEMANTICS.md).

/// The endings of tables' files, apart from Iceberg's table metadata. Deletion vectors end in `.bin` in Delta
/// Lake, and in `-deletes` if `nilas-query` has written them.
const TABLE_FILE_ENDINGS: [&str; 7] =
    [".parquet", ".orc", ".avro", ".puffin", ".stats", ".bin", "-deletes"];

/// `*.metadata.json`, gzipped or not, under either of the names that writers give the gzipped one.
pub fn is_table_metadata(file: &str) -> bool {
    [".metadata.json", ".gz.metadata.json", ".metadata.json.gz"]
        .iter()
        .any(|suffix| file.ends_with(suffix))
}

/// Whether a file is table metadata or a manifest list. Other programs describe a document `x.csv` in
/// `x.csv.metadata.json`, so the part before the ending must be one of Iceberg's: a version or an ID.
pub fn is_iceberg_entry_point(file: &str) -> bool {
    let Some((stem, ending)) = file.split_once('.') else { return false };
    match ending {
        "metadata.json" | "gz.metadata.json" | "metadata.json.gz" => {
            let version = stem.strip_prefix('v').unwrap_or(stem);
            version.starts_with(|it: char| it.is_ascii_digit()) || has_uuid(stem)
        }
        "avro" => stem.starts_with("snap-") && has_uuid(stem),
        _ => false,
    }
}

/// Whether the key's last segment is that of a table's file with a generated ID, which no writer uses twice.
pub fn has_write_once_name(key: &str) -> bool {
    let file = key.rsplit_once('/').map_or(key, |(_, file)| file);
    let is_table_file = TABLE_FILE_ENDINGS.iter().any(|ending| file.ends_with(ending))
        || (is_table_metadata(file) && is_iceberg_entry_point(file));
    is_table_file && (has_uuid(file) || has_snowflake_id(file))
}

fn has_uuid(file: &str) -> bool {
    const SHAPE: &[u8] = b"00000000-0000-0000-0000-000000000000";
    let fits = |(byte, shape): (&u8, &u8)| {
        if *shape == b'-' { *byte == b'-' } else { byte.is_ascii_hexdigit() }
    };
    file.as_bytes().windows(SHAPE.len()).any(|window| window.iter().zip(SHAPE).all(fits))
}

/// As in `snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet`: two IDs of 11 characters of Base64 for URLs, and three numbers.
fn has_snowflake_id(file: &str) -> bool {
    let Some(rest) = file.strip_prefix("snow_").and_then(|it| it.strip_suffix(".parquet")) else {
        return false;
    };
    let Some((ids, numbers)) = rest.split_at_checked(23) else { return false };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    ids.as_bytes()[11] == b'_'
        && ids.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_' || it == b'-')
        && numbers.strip_prefix('_').is_some_and(|it| it.split('_').all(is_number))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6";

    #[test]
    fn a_write_once_name_is_a_table_files_with_a_generated_id() {
        for (key, is_write_once) in [
            ("t/data/p=1/00000-0-ID-00001.parquet", true),
            ("t/part-00000-ID-c000.snappy.parquet", true),
            ("t/deletion_vector_ID.bin", true),
            ("t/data/00000-0-ID-00001-deletes", true),
            ("t/metadata/00001-ID.metadata.json", true),
            ("t/data/snow_A5WYPKGO_2o_APgwTeNOAxg_0_1_002.parquet", true),
            ("t/data/snow_depth_by_station_in_cm_2024_01.parquet", false),
            ("t/data/ID/part-0.parquet", false),
            ("t/data/ID.csv", false),
            ("t/metadata/ID.pdf.metadata.json", false),
            ("t/metadata/v1.metadata.json", false),
            ("t/metadata/accounts.avro", false),
        ] {
            assert_eq!(has_write_once_name(&key.replace("ID", ID)), is_write_once, "{key}");
        }
    }
}
