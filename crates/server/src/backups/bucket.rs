//! A bucket of S3, or of object storage with the same interface.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{CONTENT_LENGTH, HOST};
use axum::http::{Method, Request, Response, Uri};
use futures::StreamExt as _;
use jeton_raft::pieces;
use jeton_server_base::http_client;
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_tls::{ClientTls, Dial, Files, Oldest};
use rusty_s3::actions::{ListObjectsV2, S3Action};
use rusty_s3::{Credentials, UrlStyle};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::BackupSettings;

/// How long a request and its signature are valid, beside the time for its bytes.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);
/// Slower transfers are given up.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// The largest object that one request can store.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
/// The largest page of a listing.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The most names in a listing.
const NAMES_MAX: usize = 1_000_000;
/// Pieces of a download that wait to be written.
const PIECES_WAITING: usize = 4;

/// The content of an object, in order. An error is the last item.
type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// How long a request or its answer may take with so many bytes.
fn time_for(bytes: u64) -> Duration {
    ANSWERED_WITHIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the storage did not answer in time")
}

/// A bucket, and the folder in it.
pub(super) struct Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    /// Empty, or with a slash at its end.
    folder: String,
    dial: Dial,
    /// The length of the last upload, for a download that doesn't state its own.
    stored_bytes: AtomicU64,
}

impl Bucket {
    /// `to` is `bucket` or `bucket/folder`. An error names its setting.
    pub(super) fn new(to: &str, settings: &BackupSettings) -> Result<Self, (&'static str, String)> {
        let Some(credentials) = Credentials::from_env() else {
            let problem = "names a bucket, but the environment has no key for it: set \
                           AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(("backup_to", problem.to_owned()));
        };
        Self::with(to, credentials, settings)
    }

    fn with(
        to: &str,
        credentials: Credentials,
        settings: &BackupSettings,
    ) -> Result<Self, (&'static str, String)> {
        let (name, folder) = to.split_once('/').unwrap_or((to, ""));
        let folder = folder.trim_matches('/');
        if name.is_empty() || folder.split('/').any(|part| matches!(part, "." | "..")) {
            return Err(("backup_to", format!("is \"s3://{to}\": write s3://bucket/folder")));
        }
        let region = settings.s3_region.trim().to_owned();
        // Other servers than Amazon's rarely have a host name for each bucket.
        let (endpoint, style) = match settings.s3_endpoint.trim() {
            "" => (format!("https://s3.{region}.amazonaws.com"), UrlStyle::VirtualHost),
            own => (own.to_owned(), UrlStyle::Path),
        };
        let bucket = endpoint.parse().ok().and_then(|endpoint| {
            rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region).ok()
        });
        let Some(bucket) = bucket else {
            let problem = format!("is \"{endpoint}\": write https://HOST or https://HOST:PORT");
            return Err(("backup_s3_endpoint", problem));
        };
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let authorities = settings.authorities.clone();
        let files = Files { authorities, ..Files::default() };
        let tls = ClientTls::new(files, None).oldest(Oldest::V1_2).http1();
        let (dial, stored_bytes) = (Dial::servers(Arc::new(tls)), AtomicU64::new(0));
        Ok(Self { bucket, credentials, folder, dial, stored_bytes })
    }

    /// The names in the folder.
    pub(super) async fn list(&self) -> io::Result<Vec<String>> {
        let (mut names, mut next) = (Vec::new(), None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(self.folder.as_str());
            action.with_delimiter("/");
            if let Some(token) = next {
                action.with_continuation_token(token);
            }
            let response = self.send(Method::GET, &action, Body::empty(), 0).await?;
            let page =
                timeout(ANSWERED_WITHIN, to_bytes(response.into_body(), PAGE_BYTES_MAX)).await;
            let page = page.map_err(|_| late())?.map_err(io::Error::other)?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&page));
            let page = page.map_err(io::Error::other)?;
            let keys = page.contents.into_iter().map(|object| object.key);
            names.extend(keys.filter_map(|key| Some(key.strip_prefix(&self.folder)?.to_owned())));
            match page.next_continuation_token {
                Some(_) if names.len() > NAMES_MAX => {
                    let words = "the folder has over a million objects: give backups their own";
                    return Err(io::Error::other(words));
                }
                Some(token) => next = Some(token),
                None => return Ok(names),
            }
        }
    }

    /// Stores a file.
    pub(super) async fn put(&self, name: &str, file: &Path) -> io::Result<()> {
        let file = RealDisk.open_to_read(file)?;
        let bytes = file.len()?;
        if bytes > OBJECT_BYTES_MAX {
            let words = "the backup has more than 5 GiB, the limit of one upload: use a folder";
            return Err(io::Error::other(words));
        }
        let body = Body::from_stream(ReceiverStream::new(pieces(file, bytes)?));
        let key = self.key(name);
        let action = self.bucket.put_object(Some(&self.credentials), &key);
        self.send(Method::PUT, &action, body, bytes).await?;
        self.stored_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Reads an object. Returns its length, too.
    pub(super) async fn get(&self, name: &str) -> io::Result<(u64, Pieces)> {
        let key = self.key(name);
        let action = self.bucket.get_object(Some(&self.credentials), &key);
        let response = self.send(Method::GET, &action, Body::empty(), 0).await?;
        let bytes = response.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok());
        let bytes = bytes
            .and_then(|bytes| bytes.parse().ok())
            .unwrap_or(self.stored_bytes.load(Ordering::Relaxed));
        let bytes = OBJECT_BYTES_MAX.min(bytes);
        let (until, mut left) = (Instant::now() + time_for(bytes), bytes);
        let (sender, receiver) = mpsc::channel(PIECES_WAITING);
        tokio::spawn(async move {
            let mut pieces = response.into_body().into_data_stream();
            loop {
                let next_by = until.min(Instant::now() + ANSWERED_WITHIN);
                let piece = match timeout_at(next_by, pieces.next()).await {
                    Ok(None) => return,
                    Ok(Some(Ok(piece))) if piece.len() as u64 > left => {
                        Err(io::Error::other("the storage sends more than the backup has"))
                    }
                    Ok(Some(piece)) => piece.map_err(io::Error::other),
                    Err(_) => Err(late()),
                };
                left -= piece.as_ref().map_or(0, |piece| piece.len() as u64);
                let is_last = piece.is_err();
                if sender.send(piece).await.is_err() || is_last {
                    return;
                }
            }
        });
        Ok((bytes, receiver))
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let key = self.key(name);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        self.send(Method::DELETE, &action, Body::empty(), 0).await.map(drop)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.folder)
    }

    /// Sends a request with a body of `bytes`, and returns a successful response.
    async fn send<'a>(
        &self,
        method: Method,
        action: &impl S3Action<'a>,
        body: Body,
        bytes: u64,
    ) -> io::Result<Response<Body>> {
        let time = time_for(bytes);
        let uri: Uri = action.sign(time).as_str().parse().map_err(io::Error::other)?;
        let host = uri.authority().map(|it| it.as_str().to_owned()).unwrap_or_default();
        let path = uri.path_and_query().map_or("/", |it| it.as_str()).to_owned();
        let request = Request::builder().method(method).uri(path).header(HOST, host);
        let request = request.header(CONTENT_LENGTH, bytes).body(body).map_err(io::Error::other)?;
        let answered = timeout(time, async {
            let response = http_client::send(&self.dial, uri, request).await?;
            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            let why = http_client::why(response).await;
            Err(io::Error::other(format!("the storage refuses it with {status}: {why}")))
        });
        answered.await.map_err(|_| late())?
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use axum::http::StatusCode;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use parking_lot::Mutex;
    use tokio::net::TcpListener;

    use super::*;

    type Objects = BTreeMap<String, Bytes>;

    /// Object storage in memory, with pages of two names.
    async fn storage(
        objects: Arc<Mutex<Objects>>,
        request: Request<hyper::body::Incoming>,
    ) -> Result<Response<Body>, Infallible> {
        let query = request.uri().query().unwrap().replace("%2F", "/");
        let parameters: BTreeMap<_, _> =
            query.split('&').filter_map(|pair| pair.split_once('=')).collect();
        let key = request.uri().path().strip_prefix("/things/").unwrap().to_owned();
        let method = request.method().clone();
        let body = to_bytes(Body::new(request.into_body()), usize::MAX).await.unwrap();
        let mut objects = objects.lock();
        let (status, body) = match method {
            _ if !parameters["X-Amz-Credential"].starts_with("key/") => {
                (StatusCode::FORBIDDEN, "<Code>InvalidAccessKeyId</Code>\n".into())
            }
            Method::GET if key.is_empty() => (StatusCode::OK, list(&objects, &parameters)),
            Method::GET => (StatusCode::OK, objects[&key].clone()),
            Method::DELETE => (StatusCode::NO_CONTENT, objects.remove(&key).unwrap().slice(..0)),
            _ => (StatusCode::OK, objects.insert(key, body).unwrap_or_default()),
        };
        Ok(Response::builder().status(status).body(Body::from(body)).unwrap())
    }

    fn list(objects: &Objects, parameters: &BTreeMap<&str, &str>) -> Bytes {
        let after = parameters.get("continuation-token").copied().unwrap_or_default();
        let named = objects.keys().filter(|key| key.starts_with(parameters["prefix"]));
        let mut rest = named.filter(|key| key.as_str() > after);
        let page: Vec<_> = rest.by_ref().take(2).collect();
        let keys = page.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>"));
        let next = rest
            .next()
            .map(|_| format!("<NextContinuationToken>{}</NextContinuationToken>", page[1]));
        let words = format!(
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <IsTruncated>{}</IsTruncated>{}{}</ListBucketResult>",
            next.is_some(),
            keys.collect::<String>(),
            next.unwrap_or_default()
        );
        words.into()
    }

    #[tokio::test]
    async fn files_are_stored_listed_read_and_removed() {
        let objects = Arc::<Mutex<Objects>>::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let own = Arc::clone(&objects);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let objects = Arc::clone(&own);
                let answer = service_fn(move |request| storage(Arc::clone(&objects), request));
                let served = http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
                tokio::spawn(served);
            }
        });
        let settings = BackupSettings {
            s3_endpoint: endpoint,
            s3_region: "us-east-1".to_owned(),
            ..BackupSettings::default()
        };
        let made = |key: &str| {
            let credentials = Credentials::new(key, "secret");
            Bucket::with("things/jeton/", credentials, &settings).ok().unwrap()
        };
        let bucket = made("key");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        RealDisk.create_new(&file).unwrap().write_at(&[7; 300_000], 0).unwrap();
        for name in ["a", "b", "c", "d", "e"] {
            bucket.put(name, &file).await.unwrap();
        }
        assert_eq!(objects.lock().keys().next().unwrap(), "jeton/a");
        let ((bytes, mut pieces), mut read) = (bucket.get("d").await.unwrap(), Vec::new());
        assert_eq!(bytes, 300_000);
        while let Some(piece) = pieces.recv().await {
            read.extend_from_slice(&piece.unwrap());
        }
        assert!(read == [7; 300_000]);
        bucket.remove("b").await.unwrap();
        assert_eq!(bucket.list().await.unwrap(), ["a", "c", "d", "e"]);
        let refused = made("other").list().await.unwrap_err().to_string();
        assert!(refused.contains("403") && refused.contains("InvalidAccessKeyId"), "{refused}");
    }

    #[tokio::test]
    async fn a_download_that_has_no_end_or_is_dribbled_fails() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        for (header, words) in
            [("Connection: close", "more than"), ("Content-Length: 9", "in time")]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = format!("http://{}", listener.local_addr().unwrap());
            let settings = BackupSettings {
                s3_endpoint: endpoint,
                s3_region: "us-east-1".to_owned(),
                ..BackupSettings::default()
            };
            let bucket = Bucket::with("things", Credentials::new("key", "secret"), &settings);
            let bucket = bucket.ok().unwrap();
            let storage = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                let answer = format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\na");
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream
            };
            let (got, mut stream) = tokio::join!(bucket.get("a"), storage);
            let (mut pieces, mut bytes) = (got.unwrap().1, 0);
            let error = loop {
                match pieces.recv().await.unwrap() {
                    Ok(piece) => bytes += piece.len(),
                    Err(error) => break error.to_string(),
                }
                tokio::time::pause();
                tokio::time::advance(ANSWERED_WITHIN * 2 / 3).await;
                tokio::time::resume();
                if bytes < 2 {
                    stream.write_all(b"a").await.unwrap();
                }
            };
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn wrong_settings_are_named() {
        let wrong = |to: &str, endpoint: &str| {
            let settings = BackupSettings {
                s3_endpoint: endpoint.to_owned(),
                s3_region: "us-east-1".to_owned(),
                ..BackupSettings::default()
            };
            Bucket::with(to, Credentials::new("key", "secret"), &settings).err().unwrap().0
        };
        assert_eq!(wrong("", ""), "backup_to");
        assert_eq!(wrong("bucket/../other", ""), "backup_to");
        assert_eq!(wrong("bucket", "storage.example"), "backup_s3_endpoint");
        assert_eq!(wrong("bucket", "ftp://storage.example"), "backup_s3_endpoint");
    }
}
