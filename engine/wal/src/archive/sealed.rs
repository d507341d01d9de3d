//! The archive's small JSON objects, each with a format version and a checksum of its own:
//! `{"format":1,"crc64":"HEX","content":{...}}`. The checksum covers the text of `content` as it is stored.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

const FORMAT: u64 = 1;

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    format: u64,
    crc64: String,
    #[serde(borrow)]
    content: &'a RawValue,
}

/// A CRC-64/NVME as it is stored.
pub(super) fn crc64_text(crc64: u64) -> String {
    format!("{crc64:016x}")
}

/// The object that holds `content`.
pub fn seal(content: &impl Serialize) -> Vec<u8> {
    let content = serde_json::value::to_raw_value(content).expect("its maps have text as keys");
    let crc64 = crc64_text(crc_fast::crc64_nvme(content.get().as_bytes()));
    serde_json::to_vec(&Envelope { format: FORMAT, crc64, content: &content }).expect("it is JSON")
}

/// The content of an object. An error follows the object's name in a message.
pub fn unseal<T: DeserializeOwned>(object: &[u8]) -> Result<T, String> {
    let damaged = |error| format!("is damaged ({error})");
    let Envelope { format, crc64, content } = serde_json::from_slice(object).map_err(damaged)?;
    if format != FORMAT {
        return Err(format!("has format {format}, so it is damaged or needs a later Nilas"));
    }
    if crc64 != crc64_text(crc_fast::crc64_nvme(content.get().as_bytes())) {
        return Err("is damaged (its own checksum does not match)".to_owned());
    }
    serde_json::from_str(content.get()).map_err(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let object = seal(&["abc", "0/1"]);
        assert_eq!(unseal(&object), Ok(["abc".to_owned(), "0/1".to_owned()]));
        for bit in 0..8 * object.len() {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal::<[String; 2]>(&flipped).is_err(), "{bit}");
            assert!(unseal::<[String; 2]>(&object[..bit / 8]).is_err(), "{bit}");
        }
    }
}
