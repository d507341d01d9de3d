//! The headers that keep an upload out of the cache, because a plain GET at the origin would not return its body.
//! They are checked in the request, and again in the HEAD of a staged object.

pub(crate) fn allows_caching(name: &str, value: &[u8]) -> bool {
    if name.eq_ignore_ascii_case("x-amz-storage-class") {
        is_readable_immediately(value)
    } else if name.eq_ignore_ascii_case("content-encoding") {
        is_framing(value)
    } else {
        !is_special_write(name)
    }
}

/// Whether a header supplies an encryption key that every reader must send too, appends to an object, or renames one.
fn is_special_write(name: &str) -> bool {
    const OWN_KEY: &str = "x-amz-server-side-encryption-customer-";
    name.get(..OWN_KEY.len()).is_some_and(|start| start.eq_ignore_ascii_case(OWN_KEY))
        || name.eq_ignore_ascii_case("x-amz-write-offset-bytes")
        || name.eq_ignore_ascii_case("x-amz-rename-source")
}

/// Whether a storage class is known to be readable immediately. An archived object must be restored first.
fn is_readable_immediately(storage_class: &[u8]) -> bool {
    matches!(
        storage_class,
        b"STANDARD"
            | b"REDUCED_REDUNDANCY"
            | b"STANDARD_IA"
            | b"ONEZONE_IA"
            | b"INTELLIGENT_TIERING"
            | b"GLACIER_IR"
            | b"EXPRESS_ONEZONE"
    )
}

/// Whether an encoding only frames the body. Some origins decode other encodings for readers that do not accept them.
fn is_framing(encoding: &[u8]) -> bool {
    nilas_net::hop::tokens(encoding).all(|token| token.eq_ignore_ascii_case(b"aws-chunked"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_framing_of_a_body_may_be_encoded() {
        assert!(is_framing(b"aws-chunked") && is_framing(b"AWS-Chunked,") && is_framing(b""));
        assert!(!is_framing(b"gzip") && !is_framing(b"aws-chunked,gzip"));
    }

    #[test]
    fn archive_classes_are_not_readable_immediately() {
        for class in ["STANDARD", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"] {
            assert!(is_readable_immediately(class.as_bytes()), "{class}");
        }
        for class in ["GLACIER", "DEEP_ARCHIVE", "standard", ""] {
            assert!(!is_readable_immediately(class.as_bytes()), "{class}");
        }
    }
}
