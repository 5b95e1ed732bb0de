//! `object_store` rejects some responses that AWS's own clients accept.
//!
//! `rclone serve s3` sends the right bytes for a range, but with status 200, so no backup could be
//! read. One foreign key such as `prod//notes` would fail the listing of all backups in `prod`.
//!
//! Such responses are rewritten before `object_store` sees them. All of its checks still apply.

use async_trait::async_trait;
use http::{StatusCode, header::CONTENT_RANGE};
use object_store::{
    client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService},
    path::Path,
};
use quick_xml::escape::unescape;

/// Stands for an entry that no URL can name. It is no file, but shows that the folder is not empty.
const SUBFOLDER: &str = "<CommonPrefixes><Prefix>unnamed/</Prefix></CommonPrefixes>";

/// A client whose responses are rewritten.
#[derive(Debug)]
pub(crate) struct Normalized(pub(crate) HttpClient);

#[async_trait]
impl HttpService for Normalized {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.split('&').any(|it| it == "list-type=2");
        let (mut head, mut body) = self.0.execute(request).await?.into_parts();
        if head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        if is_listing {
            let xml = body.bytes().await?;
            let xml = replace_odd_entries(&String::from_utf8_lossy(&xml), "Contents", "Key");
            body = replace_odd_entries(&xml, "CommonPrefixes", "Prefix").into();
        }
        Ok(HttpResponse::from_parts(head, body))
    }
}

/// Replaces each element `entry` whose `field` has `//`, a part `.` or `..`, or a control character.
fn replace_odd_entries(xml: &str, entry: &str, field: &str) -> String {
    let (start, end) = (format!("<{entry}>"), format!("</{entry}>"));
    let is_odd = |key: &str| !unescape(key).is_ok_and(|it| Path::parse(it).is_ok());
    xml.split_inclusive(&end)
        .flat_map(|piece| match piece.split_once(&start) {
            Some((before, rest)) if element(rest, field).is_some_and(is_odd) => [before, SUBFOLDER],
            _ => [piece, ""],
        })
        .collect()
}

/// The text of the first element with this name, still escaped.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}
