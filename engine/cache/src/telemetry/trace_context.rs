//! The `traceparent` header of W3C Trace Context. An invalid one is ignored, as the standard requires.

/// A request's place in a trace.
#[derive(Clone, Copy)]
pub(crate) struct TraceContext {
    pub(crate) trace_id: u128,
    /// The caller's span.
    pub(crate) parent_id: Option<u64>,
    /// The caller's sampling decision.
    pub(crate) is_sampled: bool,
}

impl TraceContext {
    /// Parses `version-trace_id-parent_id-flags`; later versions may append fields.
    pub(crate) fn parse(header: &[u8]) -> Option<TraceContext> {
        let mut fields = header.split(|byte| *byte == b'-');
        let mut field = |digits| lower_hex(fields.next().filter(|it| it.len() == digits)?);
        let (version, trace_id, parent_id, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        let fits_version = version != 0xff && (version > 0 || fields.next().is_none());
        (fits_version && trace_id != 0 && parent_id != 0).then_some(TraceContext {
            trace_id,
            parent_id: Some(parent_id as u64),
            is_sampled: flags & 1 == 1,
        })
    }

    pub(crate) fn trace_id_text(&self) -> String {
        format!("{:032x}", self.trace_id)
    }
}

fn lower_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = char::from(*digit).to_digit(16).filter(|_| !digit.is_ascii_uppercase())?;
        Some(number << 4 | u128::from(value))
    })
}
