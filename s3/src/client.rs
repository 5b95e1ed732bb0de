//! Runs requests on a thread of their own, and shortens their errors.

use std::{
    io::{self, ErrorKind},
    sync::mpsc,
    thread,
};

use object_store::{Error, aws::AmazonS3};
use tokio::{runtime, sync::oneshot};

use crate::{responses::element, settings};

/// A proxy may answer with a whole web page.
const ERROR_CHARS_MAX: usize = 200;
const UNTRUSTED: &str =
    "its certificate is not trusted; name its CA in AWS_CA_BUNDLE, or itself if it is self-signed";
/// A part of an error's text, and what it means to the operator.
const EXPLANATIONS: [(&str, &str); 4] = [
    ("UnknownIssuer", UNTRUSTED),
    ("CaUsedAsEndEntity", UNTRUSTED),
    (
        "non-partial response",
        "it ignores the header Range; a proxy must pass that on, and must not cache",
    ),
    (
        "status code: 413",
        "413 Payload Too Large; raise the proxy's limit, such as nginx's client_max_body_size",
    ),
];

/// A request in progress.
pub(crate) type Pending<T> = mpsc::Receiver<Result<T, Error>>;

#[derive(Debug)]
pub(crate) struct Client {
    store: AmazonS3,
    pub(crate) server: String,
    runtime: runtime::Handle,
    /// The thread ends when this is dropped.
    _alive: oneshot::Sender<()>,
}

impl Client {
    pub(crate) fn new(bucket: &str) -> io::Result<Self> {
        let (store, server) = settings::store(bucket)?;
        let owned = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let runtime = owned.handle().clone();
        let (_alive, dropped) = oneshot::channel();
        let thread = thread::Builder::new().name("conclave-s3".to_owned());
        thread.spawn(move || owned.block_on(dropped))?;
        Ok(Self {
            store,
            server,
            runtime,
            _alive,
        })
    }

    pub(crate) fn start<T: Send + 'static, F>(
        &self,
        request: impl FnOnce(AmazonS3) -> F,
    ) -> Pending<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let request = request(self.store.clone());
        let (done, pending) = mpsc::channel();
        self.runtime
            .spawn(async move { done.send(request.await).ok() });
        pending
    }

    pub(crate) fn wait<T>(&self, pending: Pending<T>) -> io::Result<T> {
        let result = pending.recv().map_err(io::Error::other)?;
        result.map_err(|error| self.explain(&error))
    }

    pub(crate) fn call<T: Send + 'static, F>(
        &self,
        request: impl FnOnce(AmazonS3) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.wait(self.start(request))
    }

    /// The kind is `Other` unless an S3 server has answered.
    fn explain(&self, error: &Error) -> io::Error {
        let cause = settings::cause(error);
        // `object_store` exposes the body of an error response only as text.
        let code = element(&cause, "Code");
        let kind = match code {
            Some("NoSuchKey") => ErrorKind::NotFound,
            Some("AccessDenied") => ErrorKind::PermissionDenied,
            Some("InvalidRange") => ErrorKind::UnexpectedEof,
            _ => ErrorKind::Other,
        };
        let text = match (code, element(&cause, "Message")) {
            (Some("PreconditionFailed"), _) => "the file was replaced while being read".to_owned(),
            (Some(code), Some(message)) => format!("{code}: {message}"),
            _ => match EXPLANATIONS.iter().find(|(part, _)| cause.contains(part)) {
                Some((_, explanation)) => (*explanation).to_owned(),
                None => conclave_tls::explain(error).unwrap_or(cause),
            },
        };
        let line = text.replace(char::is_control, " ");
        io::Error::new(kind, format!("{}: {line:.ERROR_CHARS_MAX$}", self.server))
    }
}
