//! The little XML that the simulated origin and clients exchange with nodes. It shares no code with the node's own.

/// An element with escaped text.
pub(crate) fn element(name: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    format!("<{name}>{text}</{name}>")
}

/// The raw contents of all elements of a name.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect()
}

/// The unescaped text of the first element of a name.
pub(crate) fn text(xml: &str, name: &str) -> Option<String> {
    let raw = *elements(xml, name).first()?;
    let text = raw.replace("&quot;", "\"").replace("&#34;", "\"").replace("&lt;", "<");
    Some(text.replace("&amp;", "&"))
}
