//! The few calls of etcd's gRPC API that the workloads need. Messages declare only the fields that are used.

use std::error::Error;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::net::TcpStream;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// A gRPC message follows a flag for compression and its length.
const PREFIX_LEN: usize = 5;

/// HTTP/2's default window is smaller than one large value. The windows of etcd's own client grow to this size.
const WINDOW_BYTES: u32 = 16 << 20;

/// etcd's errors for writes that it cannot keep up with. ZooKeeper makes such writes wait instead.
const OVERLOADS: [&str; 3] = ["too many requests", "request timed out", "context deadline exceeded"];

const RETRY_PAUSE: Duration = Duration::from_millis(100);

macro_rules! messages {
    ($($name:ident { $($(#[$field:meta])* $key:ident: $type:ty,)* })*) => {
        $(#[derive(Clone, PartialEq, Message)] struct $name { $($(#[$field])* $key: $type,)* })*
    };
}

messages! {
    Empty {}
    Key { #[prost(bytes, tag = "1")] key: Vec<u8>, }
    Put { #[prost(bytes, tag = "1")] key: Vec<u8>, #[prost(bytes, tag = "2")] value: Vec<u8>, }
    Operation { #[prost(message, tag = "2")] put: Option<Put>, }
    Txn { #[prost(message, repeated, tag = "2")] success: Vec<Operation>, }
    Range { #[prost(bytes, tag = "1")] key: Vec<u8>, #[prost(bool, tag = "7")] serializable: bool, }
    Ranged { #[prost(message, repeated, tag = "2")] found: Vec<Key>, }
    Watch { #[prost(message, tag = "1")] create: Option<Key>, }
    Watched { #[prost(message, repeated, tag = "11")] events: Vec<Empty>, }
    Grant { #[prost(int64, tag = "1")] seconds: i64, }
    Granted { #[prost(int64, tag = "2")] lease: i64, }
    Lock { #[prost(bytes, tag = "1")] name: Vec<u8>, #[prost(int64, tag = "2")] lease: i64, }
    Locked { #[prost(bytes, tag = "2")] key: Vec<u8>, }
}

/// One connection. Its clones share it.
#[derive(Clone)]
pub(crate) struct Client(SendRequest<Bytes>);

impl Client {
    pub(crate) async fn connect(host: &str) -> Result<Self> {
        let stream = TcpStream::connect(host).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream)
            .await?;
        tokio::spawn(connection);
        Ok(Self(requests))
    }

    /// Reads without asking the quorum, as ZooKeeper does.
    pub(crate) async fn get(&self, key: Vec<u8>) -> Result<()> {
        let range = Range { key, serializable: true };
        let Ranged { found } = self.call("etcdserverpb.KV/Range", &range).await?;
        if found == [Key { key: range.key }] { Ok(()) } else { Err("a read has not found its key".into()) }
    }

    /// Tries again while etcd is overloaded.
    pub(crate) async fn put(&self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        let put = Put { key, value };
        loop {
            match self.call("etcdserverpb.KV/Put", &put).await {
                Err(error) if OVERLOADS.iter().any(|text| error.to_string().contains(text)) => {}
                result => return result.map(|Empty {}| ()),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn put_all(&self, keys: impl Iterator<Item = Vec<u8>>, value: &[u8]) -> Result<()> {
        let success = keys.map(|key| Operation { put: Some(Put { key, value: value.to_vec() }) }).collect();
        self.call("etcdserverpb.KV/Txn", &Txn { success }).await.map(|Empty {}| ())
    }

    pub(crate) async fn grant_lease(&self, seconds: i64) -> Result<i64> {
        self.call("etcdserverpb.Lease/LeaseGrant", &Grant { seconds }).await.map(|Granted { lease }| lease)
    }

    /// Waits for the lock, and returns the key that releases it.
    pub(crate) async fn lock(&self, name: Vec<u8>, lease: i64) -> Result<Vec<u8>> {
        self.call("v3lockpb.Lock/Lock", &Lock { name, lease }).await.map(|Locked { key }| key)
    }

    pub(crate) async fn unlock(&self, key: Vec<u8>) -> Result<()> {
        self.call("v3lockpb.Lock/Unlock", &Key { key }).await.map(|Empty {}| ())
    }

    /// Returns when the watch is set.
    pub(crate) async fn watch(&self, key: Vec<u8>) -> Result<Call> {
        let mut call = self.begin("etcdserverpb.Watch/Watch", &Watch { create: Some(Key { key }) }, false).await?;
        call.next().await.map(|Empty {}| call)
    }

    async fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> Result<R> {
        let mut call = self.begin(method, request, true).await?;
        let response = call.next().await?;
        // Dropping the stream before its end would send a reset.
        call.responses.trailers().await?;
        Ok(response)
    }

    async fn begin(&self, method: &str, request: &impl Message, is_last: bool) -> Result<Call> {
        let head = hyper::Request::post(format!("http://etcd/{method}")).header("content-type", "application/grpc");
        let (response, mut requests) = self.0.clone().ready().await?.send_request(head.body(())?, false)?;
        let mut body = BytesMut::with_capacity(PREFIX_LEN + request.encoded_len());
        body.put_u8(0);
        body.put_u32(request.encoded_len() as u32);
        request.encode(&mut body)?;
        requests.send_data(body.freeze(), is_last)?;
        let response = response.await?;
        if let Some(error) = response.headers().get("grpc-message") {
            return Err(format!("{method}: {error:?}").into());
        }
        Ok(Call { _requests: requests, responses: response.into_body(), unread: BytesMut::new() })
    }
}

pub(crate) struct Call {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    unread: BytesMut,
}

impl Call {
    /// Waits for the next event of a watch.
    pub(crate) async fn event(&mut self) -> Result<()> {
        while self.next::<Watched>().await?.events.is_empty() {}
        Ok(())
    }

    async fn next<R: Message + Default>(&mut self) -> Result<R> {
        loop {
            let len = self.unread.get(1..PREFIX_LEN).map(|mut len| PREFIX_LEN + len.get_u32() as usize);
            if let Some(len) = len.filter(|len| *len <= self.unread.len()) {
                return Ok(R::decode(&self.unread.split_to(len)[PREFIX_LEN..])?);
            }
            let bytes = self.responses.data().await.ok_or("a call has ended without a response")??;
            self.responses.flow_control().release_capacity(bytes.len())?;
            self.unread.extend_from_slice(&bytes);
        }
    }
}
