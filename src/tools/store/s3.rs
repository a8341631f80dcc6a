//! A store in a bucket of S3 or of a compatible server.
//!
//! Requests are authenticated by presigned URLs. Whoever sees one can repeat the request, and
//! servers quote parts of it in their error messages. Our errors therefore contain only the status
//! and the error code of a response.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Bucket, S3Action};
use ureq::http::{Request, Response, StatusCode};
use ureq::{Agent, Body, BodyReader};

use super::{ObjectStore, PutMode, Upload, s3_settings};
use crate::tool::{Result, ToolError, log, signals};

const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// An upload can have only 10,000 parts, and its size is not known in advance. The parts therefore
/// double in size at intervals, which allows more than the 5 TB that an object can have.
const FIRST_PART_BYTES: usize = 8 * 1024 * 1024;
const PARTS_PER_SIZE: usize = 1000;

const ERROR_CODE_BYTES_MAX: usize = 64;

/// A call of the S3 API.
#[derive(Clone, Copy)]
enum Operation<'a> {
    List { token: Option<&'a str> },
    Get { offset: u64 },
    Put { bytes: &'a [u8], mode: PutMode },
    Delete,
    BeginUpload,
    PutPart { id: &'a str, number: u16, bytes: &'a [u8] },
    CompleteUpload { id: &'a str, etags: &'a [String] },
    AbortUpload { id: &'a str },
}

/// A response that is not an error.
enum S3Reply {
    /// The object or upload does not exist, or an exclusive write has found an object.
    Declined,
    Object(Box<Response<Body>>),
    Done {
        text: String,
        etag: String,
    },
}

#[derive(Clone)]
pub(super) struct S3Store {
    bucket: Bucket,
    agent: Agent,
    attempts: u32,
}

impl S3Store {
    /// Checks the settings, without contacting the server.
    pub(super) fn from_environment(bucket: &str) -> Result<S3Store> {
        s3_settings::credentials().map_err(ToolError::Fatal)?;
        let bucket = s3_settings::bucket(bucket).map_err(ToolError::Fatal)?;
        let agent = s3_settings::agent(&bucket).map_err(ToolError::Fatal)?;
        let attempts = s3_settings::attempts().map_err(ToolError::Fatal)?;
        Ok(S3Store { bucket, agent, attempts })
    }

    /// Performs an operation, and retries transient failures with exponential backoff.
    fn call(&self, path: &Path, operation: Operation<'_>) -> Result<S3Reply> {
        let mut backoff = FIRST_BACKOFF;
        for _ in 1..self.attempts {
            match self.attempt(path, operation) {
                Err(ToolError::Transient(reason)) if !signals::is_interrupted() => {
                    log(&format!("Retrying: {reason}"));
                    signals::sleep(backoff);
                }
                ended => return ended,
            }
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
        self.attempt(path, operation)
    }

    fn attempt(&self, path: &Path, operation: Operation<'_>) -> Result<S3Reply> {
        let failed = |error: ureq::Error| match error {
            // These would quote the URL.
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => self.transient(path, "Invalid URL"),
            other => self.transient(path, &other.to_string()),
        };
        let credentials = s3_settings::credentials().map_err(ToolError::Transient)?;
        let key = path.to_string_lossy();
        let mut response = self.send(&key, operation, &credentials).map_err(failed)?;

        let status = response.status();
        if status.is_success() && matches!(operation, Operation::Get { .. }) {
            return Ok(S3Reply::Object(Box::new(response)));
        }

        // The completion of an upload sends its status early, so it can fail with 200 OK.
        let text = response.body_mut().read_to_string().map_err(failed)?;
        let code = error_code(&text);
        if status.is_success() && !text.contains("<Error") {
            return Ok(S3Reply::Done { text, etag: header(&response, "etag").to_owned() });
        }

        let is_declined = match operation {
            Operation::Put { mode: PutMode::Exclusive, .. } => {
                status == StatusCode::PRECONDITION_FAILED
            }
            Operation::Get { .. } | Operation::Delete => code == "NoSuchKey",
            Operation::CompleteUpload { .. } => code == "NoSuchUpload",
            _ => false,
        };
        if is_declined { Ok(S3Reply::Declined) } else { Err(self.refusal(path, status, code)) }
    }

    /// Signs and sends one request.
    fn send(
        &self,
        key: &str,
        operation: Operation<'_>,
        credentials: &rusty_s3::Credentials,
    ) -> std::result::Result<Response<Body>, ureq::Error> {
        let bucket = &self.bucket;
        let credentials = Some(credentials);
        let part_list;

        let (request, body) = match operation {
            Operation::List { token } => {
                let mut action = bucket.list_objects_v2(credentials);
                action.with_prefix(directory_prefix(key));
                action.with_delimiter("/");
                if let Some(token) = token {
                    action.with_continuation_token(token);
                }
                (signed(action), None)
            }
            Operation::Get { offset } => {
                let mut action = bucket.get_object(credentials, key);
                if offset > 0 {
                    action.headers_mut().insert("range", format!("bytes={offset}-"));
                }
                (signed(action), None)
            }
            Operation::Put { bytes, mode } => {
                let mut action = bucket.put_object(credentials, key);
                if mode == PutMode::Exclusive {
                    action.headers_mut().insert("if-none-match", "*");
                }
                (signed(action), Some(bytes))
            }
            Operation::Delete => (signed(bucket.delete_object(credentials, key)), None),
            Operation::BeginUpload => {
                (signed(bucket.create_multipart_upload(credentials, key)), Some(&[][..]))
            }
            Operation::PutPart { id, number, bytes } => {
                (signed(bucket.upload_part(credentials, key, number, id)), Some(bytes))
            }
            Operation::CompleteUpload { id, etags } => {
                let etags = etags.iter().map(String::as_str);
                let action = bucket.complete_multipart_upload(credentials, key, id, etags);
                part_list = action.clone().body();
                (signed(action), Some(part_list.as_bytes()))
            }
            Operation::AbortUpload { id } => {
                (signed(bucket.abort_multipart_upload(credentials, key, id)), None)
            }
        };

        match body {
            Some(bytes) => self.agent.run(request.body(bytes)?),
            None => self.agent.run(request.body(())?),
        }
    }

    /// Returns the body of the response to an operation that cannot be declined.
    fn text(&self, path: &Path, operation: Operation<'_>) -> Result<String> {
        match self.call(path, operation)? {
            S3Reply::Done { text, .. } => Ok(text),
            _ => Err(self.malformed(path)),
        }
    }

    fn get(&self, path: &Path, offset: u64) -> Result<Option<Response<Body>>> {
        match self.call(path, Operation::Get { offset })? {
            S3Reply::Object(response) => Ok(Some(*response)),
            _ => Ok(None),
        }
    }

    fn transient(&self, path: &Path, why: &str) -> ToolError {
        ToolError::Transient(format!("{}: {why}", self.describe(path)))
    }

    fn malformed(&self, path: &Path) -> ToolError {
        self.transient(path, "Unexpected response from the S3 server")
    }

    fn refusal(&self, path: &Path, status: StatusCode, code: &str) -> ToolError {
        let message = format!("{}: HTTP {status} {code}", self.describe(path));
        let is_transient = match status {
            StatusCode::NOT_IMPLEMENTED => false,
            // A conflict means that another conditional write is in progress.
            StatusCode::CONFLICT | StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                true
            }
            _ => status.is_server_error() || status.is_success() || code == "RequestTimeout",
        };

        if is_transient {
            ToolError::Transient(message)
        } else if status.is_redirection() || code == "AuthorizationQueryParametersError" {
            ToolError::Fatal(message).with("Check AWS_REGION and AWS_ENDPOINT_URL.")
        } else {
            ToolError::Fatal(message)
        }
    }
}

impl ObjectStore for S3Store {
    fn describe(&self, path: &Path) -> String {
        format!("s3://{}/{}", self.bucket.name(), path.display())
    }

    fn list(&self, path: &Path) -> Result<Vec<String>> {
        let prefix = directory_prefix(&path.to_string_lossy());
        let mut names = Vec::new();
        let mut token = None;
        loop {
            let text = self.text(path, Operation::List { token: token.as_deref() })?;
            let page = ListObjectsV2::parse_response(&text).map_err(|_| self.malformed(path))?;

            let objects = page.contents.iter().map(|object| &object.key);
            let directories = page.common_prefixes.iter().map(|common| &common.prefix);
            for key in objects.chain(directories) {
                let name = key.strip_prefix(&prefix).ok_or_else(|| self.malformed(path))?;
                let name = name.trim_end_matches('/');
                // Some tools mark a directory with an object that has its name.
                if !name.is_empty() && !name.contains('/') {
                    names.push(name.to_owned());
                }
            }

            match page.next_continuation_token {
                None => return Ok(names),
                next if next == token => return Err(self.malformed(path)),
                next => token = next,
            }
        }
    }

    fn open(&self, path: &Path) -> Result<Option<Box<dyn Read>>> {
        let Some(response) = self.get(path, 0)? else { return Ok(None) };
        Ok(Some(Box::new(S3Download {
            store: self.clone(),
            path: path.to_owned(),
            etag: header(&response, "etag").to_owned(),
            offset: 0,
            body: response.into_body().into_reader(),
        })))
    }

    fn put(&self, path: &Path, bytes: &[u8], mode: PutMode) -> Result<bool> {
        Ok(matches!(self.call(path, Operation::Put { bytes, mode })?, S3Reply::Done { .. }))
    }

    fn upload(&self, path: &Path) -> Result<Box<dyn Upload>> {
        Ok(Box::new(S3Upload {
            store: self.clone(),
            path: path.to_owned(),
            id: None,
            etags: Vec::new(),
            part: Vec::new(),
            total_bytes: 0,
        }))
    }

    fn delete(&self, path: &Path) -> Result<()> {
        self.call(path, Operation::Delete).map(drop)
    }
}

/// Reads an object, and continues at the same offset when the connection breaks.
struct S3Download {
    store: S3Store,
    path: PathBuf,
    etag: String,
    offset: u64,
    body: BodyReader<'static>,
}

impl S3Download {
    fn reconnect(&mut self) -> io::Result<()> {
        let response = self.store.get(&self.path, self.offset);
        let response = response.map_err(|error| io::Error::other(error.message()))?;
        let response = response.ok_or(ErrorKind::NotFound)?;

        if header(&response, "etag") != self.etag {
            return Err(io::Error::other("The object has changed during the download"));
        }
        if self.offset > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
            return Err(io::Error::other("The server cannot resume the download"));
        }
        self.body = response.into_body().into_reader();
        Ok(())
    }
}

impl Read for S3Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut result = self.body.read(buffer);
        for _ in 1..self.store.attempts {
            if result.is_ok() {
                break;
            }
            self.reconnect()?;
            result = self.body.read(buffer);
        }

        let count = result?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Writes an object with one part in memory at a time. A small object takes a single request.
struct S3Upload {
    store: S3Store,
    path: PathBuf,
    /// The ID of the multipart upload, while one is open.
    id: Option<String>,
    /// Identifies the parts that have been sent.
    etags: Vec<String>,
    part: Vec<u8>,
    total_bytes: u64,
}

impl S3Upload {
    /// Sends the buffered part, and returns the ID of the upload.
    fn send_part(&mut self) -> Result<String> {
        let malformed = || self.store.malformed(&self.path);
        let id = match &self.id {
            Some(id) => id.clone(),
            None => {
                let text = self.store.text(&self.path, Operation::BeginUpload)?;
                let begun =
                    CreateMultipartUpload::parse_response(&text).map_err(|_| malformed())?;
                self.id.insert(begun.upload_id().to_owned()).clone()
            }
        };

        let number = self.etags.len() as u16 + 1;
        let operation = Operation::PutPart { id: &id, number, bytes: &self.part };
        let S3Reply::Done { etag, .. } = self.store.call(&self.path, operation)? else {
            return Err(malformed());
        };
        self.etags.push(etag);
        self.part.clear();
        Ok(id)
    }
}

impl Upload for S3Upload {
    fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.total_bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let part_bytes = FIRST_PART_BYTES << (self.etags.len() / PARTS_PER_SIZE);
            let (fitting, rest) = bytes.split_at(bytes.len().min(part_bytes - self.part.len()));
            self.part.extend_from_slice(fitting);
            if !rest.is_empty() {
                self.send_part()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        if self.id.is_none() {
            return self.store.put(&self.path, &self.part, PutMode::Replace).map(drop);
        }

        let id = self.send_part()?;
        self.store.call(&self.path, Operation::CompleteUpload { id: &id, etags: &self.etags })?;

        // If the reply was lost, the retry no longer finds the upload. So the object decides.
        let object = self.store.get(&self.path, 0)?;
        if object.and_then(|object| object.body().content_length()) != Some(self.total_bytes) {
            return Err(self.store.transient(&self.path, "The upload is incomplete"));
        }
        self.id = None;
        Ok(())
    }
}

impl Drop for S3Upload {
    fn drop(&mut self) {
        // The parts of an open upload are invisible, but take up space.
        if let Some(id) = &self.id {
            let _ = self.store.attempt(&self.path, Operation::AbortUpload { id });
        }
    }
}

/// Returns a request with the method, the presigned URL and the headers of an action.
fn signed<'a, A: S3Action<'a>>(mut action: A) -> ureq::http::request::Builder {
    let url = action.sign(SIGNATURE_LIFETIME);
    let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
    for (name, value) in action.headers_mut().iter() {
        request = request.header(name, value);
    }
    request
}

/// The start of the keys in a directory.
fn directory_prefix(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("{key}/") }
}

/// The value of a header. A missing header is empty.
fn header<'a>(response: &'a Response<Body>, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The code in an error response, such as `NoSuchBucket`, or else an empty string.
fn error_code(text: &str) -> &str {
    let (_, rest) = text.split_once("<Code>").unwrap_or_default();
    let code = rest.split(|letter: char| !letter.is_ascii_alphanumeric()).next().unwrap_or("");
    &code[..code.len().min(ERROR_CODE_BYTES_MAX)]
}
