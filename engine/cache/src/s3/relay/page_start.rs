//! Where a listing around system objects starts. A client that could start one within a system folder would learn names
//! from the time that a page takes. Many origins' continuation tokens are keys, so clients get them only sealed.

use nilas_net::operation::Operation;
use nilas_net::{Code, S3Error, percent, query};

use super::{list_filter, object_list};
use crate::s3::request::Request;
use crate::shard::Shard;

/// Names and values of a query.
pub(super) type Parameters = [(&'static str, String)];

const TOKEN: &str = "continuation-token";
const UNKNOWN_TOKEN: &str = "This node has not issued the continuation token for this bucket and \
    prefix since it started. Start the listing again, or have the operator set the same \
    auth.session_secret on all nodes.";

/// The position to send to the origin, if that is not the client's. Any start within a system folder counts as its end.
pub(super) fn for_origin(
    shard: &Shard,
    request: &Request<'_>,
) -> Result<Vec<(&'static str, String)>, S3Error> {
    if request.sender.grant.signer.keeps_proof() || !list_filter::hides_objects(request) {
        return Ok(Vec::new());
    }
    let mut start = Vec::new();
    // Origins differ in which of several positions they use.
    for pair in query::pairs(request.head.query_raw()).filter(object_list::is_position) {
        let value = pair.decoded().map_err(|_| S3Error::new(Code::InvalidArgument))?;
        if pair.is(TOKEN) && !value.is_empty() {
            let issuer = shard.access.page_issuer();
            let token = issuer.and_then(|it| it.open_page_token(&listing(request), &value));
            let token = token.ok_or(S3Error::because(Code::InvalidArgument, UNKNOWN_TOKEN))?;
            return Ok(vec![(TOKEN, token)]);
        }
        if is_hidden(request, &value) {
            let end = object_list::end_of_folder(&value, |it| is_hidden(request, it));
            start = vec![(parameter_names(request).0, end)];
        }
    }
    Ok(start)
}

/// What a sealed token is valid for. In another bucket or under another prefix, it could lead into a system folder.
pub(super) fn listing(request: &Request<'_>) -> String {
    let prefixes = query::pairs(request.head.query_raw()).filter(|pair| pair.is("prefix"));
    let prefixes = prefixes.filter_map(|pair| pair.decoded().ok()).filter(|it| !it.is_empty());
    serde_json::json!([request.target.bucket, prefixes.collect::<Vec<_>>()]).to_string()
}

pub(super) fn is_hidden(request: &Request<'_>, key: &str) -> bool {
    request.sender.grant.protected.contain(request.target.bucket.unwrap_or_default(), key)
}

/// The parameters for the key after which a listing starts, and for the size of its page.
pub(super) fn parameter_names(request: &Request<'_>) -> (&'static str, &'static str) {
    match request.classified.operation {
        Operation::ListObjectsV2 => ("start-after", "max-keys"),
        Operation::ListObjects => ("marker", "max-keys"),
        Operation::ListMultipartUploads => ("key-marker", "max-uploads"),
        _ => ("key-marker", "max-keys"),
    }
}

/// The query without its position, and with the `changed` parameters.
pub(super) fn moved(query_raw: &str, changed: &Parameters) -> String {
    let is_replaced = |piece: &&str| {
        query::pairs(piece)
            .any(|it| object_list::is_position(&it) || changed.iter().any(|(name, _)| it.is(name)))
    };
    let kept = query_raw.split('&').filter(|piece| !piece.is_empty() && !is_replaced(piece));
    let added = changed.iter().map(|(name, value)| {
        let mut pair = format!("{name}=").into_bytes();
        percent::encode_query(value.as_bytes(), &mut pair);
        String::from_utf8(pair).expect("an encoded query is ASCII")
    });
    kept.map(str::to_owned).chain(added).collect::<Vec<_>>().join("&")
}
