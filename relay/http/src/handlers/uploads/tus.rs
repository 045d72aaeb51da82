//! The requests and headers of tus 1.0, with the extensions creation, expiration and termination.

use std::{
    collections::HashMap,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_EXPOSE_HEADERS,
        CACHE_CONTROL,
    },
};
use nsn_upload::{Body, Error, NewUpload, Record};

use super::{Answer, Exchange, no_content, parse_options};
use crate::response::{ResponseBody, preflight, text};

const VERSION: &str = "1.0.0";
const BODY_TYPE: &str = "application/offset+octet-stream";

/// Maximum length of `Upload-Metadata` in bytes.
const MAX_METADATA: usize = 4 << 10;

/// The wildcard does not cover `authorization`, and older browsers do not know it.
const ALLOWED_HEADERS: &str = "*, authorization, content-type, tus-resumable, upload-length, upload-metadata, upload-offset, x-http-method-override";
const EXPOSED_HEADERS: &str = "location, nsn-notice, tus-extension, tus-max-size, tus-resumable, tus-version, upload-expires, upload-length, upload-metadata, upload-offset";

impl Exchange {
    /// The method, or the one that a client without `PATCH` names instead.
    pub(super) fn method(&self) -> &str {
        match (self.request.method().as_str(), self.header("x-http-method-override")) {
            ("POST", other) if !other.is_empty() => other,
            (method, _) => method,
        }
    }

    pub(super) fn has_tus_version(&self) -> bool {
        self.header("tus-resumable") == VERSION
    }

    pub(super) async fn create(&self) -> Answer {
        check_extensions(self.request.headers())?;

        let metadata = self.header("upload-metadata");
        let values = parse_metadata(metadata)?;
        let value = |name: &str| values.get(name).cloned().unwrap_or_default();
        let new = NewUpload {
            len: self.number("upload-length")?,
            file_name: value("filename"),
            file_type: value("filetype"),
            metadata: metadata.to_owned(),
            ..parse_options(value)?
        };
        let key = self.begin(new).await?;

        // Relative, for a node in a folder of a site.
        let folder = if self.request.uri().path().ends_with('/') { "" } else { "uploads/" };
        let mut response = progress(StatusCode::CREATED, &self.uploads().record(&key).await?);
        set(&mut response, "location", &format!("{folder}{key}"));
        Ok(response)
    }

    pub(super) async fn head(&self, key: &str) -> Answer {
        let record = self.uploads().resume(key).await?;

        let mut response = progress(StatusCode::OK, &record);
        response.headers_mut().insert("upload-length", record.len.into());
        set(&mut response, "upload-metadata", &record.metadata);
        Ok(response)
    }

    pub(super) async fn patch(&self, key: &str, body: Body) -> Answer {
        if self.header("content-type") != BODY_TYPE {
            return Ok(text(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                &format!("the type must be {BODY_TYPE}"),
            ));
        }

        let record = self.uploads().append(key, self.number("upload-offset")?, body).await?;
        Ok(progress(StatusCode::NO_CONTENT, &record))
    }

    fn number(&self, name: &str) -> Result<u64, Error> {
        self.header(name)
            .parse()
            .map_err(|_| Error::Invalid(format!("the header {name} must be a number of bytes")))
    }
}

/// Refuses a creation that depends on an extension that is not offered. The status is 400, since tus-js-client
/// would try again after 501.
///
/// Two other extensions are ignored, because the file arrives whole without them: a checksum is not compared, and
/// a creation with a body gets the offset 0, from which its client sends the bytes again.
fn check_extensions(headers: &HeaderMap) -> Result<(), Error> {
    let refusal = if headers.contains_key("upload-concat") {
        "the tus extension concatenation is not supported: send the file as one upload, without parallelUploads"
    } else if headers.contains_key("upload-defer-length") && !headers.contains_key("upload-length")
    {
        "the tus extension creation-defer-length is not supported: send the header upload-length"
    } else {
        return Ok(());
    };
    Err(Error::Invalid(refusal.into()))
}

/// The values of `Upload-Metadata` by their keys.
fn parse_metadata(header: &str) -> Result<HashMap<&str, String>, Error> {
    if header.len() > MAX_METADATA {
        return Err(Error::Invalid(format!(
            "upload-metadata is too long: {} bytes, limit {MAX_METADATA}. Shorten its values",
            header.len()
        )));
    }

    let mut values = HashMap::new();
    for pair in header.split(',').map(str::trim) {
        let (key, value) = pair.split_once(' ').unwrap_or((pair, ""));
        let value = STANDARD
            .decode(value)
            .map_err(|_| Error::Invalid("the values of upload-metadata must be Base64".into()))?;
        values.insert(key, String::from_utf8_lossy(&value).into_owned());
    }
    Ok(values)
}

/// An answer with the offset of an upload, and its expiry.
fn progress(status: StatusCode, record: &Record) -> Response<ResponseBody> {
    let mut response = no_content();
    *response.status_mut() = status;
    response.headers_mut().insert("upload-offset", record.offset.into());

    let expires = UNIX_EPOCH + Duration::from_millis(record.expires_ms());
    set(&mut response, "upload-expires", &httpdate::fmt_http_date(expires));
    response
}

pub(super) fn options(max_len: u64) -> Response<ResponseBody> {
    let mut response = preflight();
    set(&mut response, "tus-version", VERSION);
    set(&mut response, "tus-extension", "creation,expiration,termination");

    let headers = response.headers_mut();
    headers.insert("tus-max-size", max_len.into());
    headers.insert(
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE"),
    );
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(ALLOWED_HEADERS));
    add_common_headers(headers);
    response
}

pub(super) fn wrong_version() -> Response<ResponseBody> {
    let mut response = text(
        StatusCode::PRECONDITION_FAILED,
        &format!("the header tus-resumable must be {VERSION}"),
    );
    set(&mut response, "tus-version", VERSION);
    response
}

pub(super) fn add_common_headers(headers: &mut HeaderMap) {
    headers.insert("tus-resumable", HeaderValue::from_static(VERSION));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
}

/// Sets a header, unless its value is empty.
fn set(response: &mut Response<ResponseBody>, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value)
        && !value.is_empty()
    {
        response.headers_mut().insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn metadata_keeps_any_text(title in "\\PC{0,100}") {
            let header = format!("flag, title {},filename YQ==", STANDARD.encode(&title));
            let values = parse_metadata(&header).unwrap();

            prop_assert_eq!([&values["flag"], &values["title"], &values["filename"]], ["", &title, "a"]);
        }
    }
}
