//! gRPC calls that transfer their messages as bytes.
//!
//! The client encodes its request, and `RpcClient` sends the bytes. On the server, the methods of
//! [`server::Limits`] check the request's size, decode it, and call the service's method. The
//! response takes the same path back.
//!
//! For unary calls, only encoding and decoding are generic over the message type. The transport
//! code handles plain bytes, so it is compiled once instead of for each of a hundred methods.
//! Streaming calls stay fully generic: there are only a few, and the pipeline stream carries almost
//! all operations.
//!
//! For each service, `build/services.rs` generates a client and a trait that use this module.

pub mod client;
pub mod server;

use std::pin::Pin;

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Response, Status};

/// The future that resolves to a call's response.
pub type ResponseFuture<R> = Pin<Box<dyn Future<Output = Result<Response<R>, Status>> + Send>>;

/// A codec for messages that are already encoded.
#[derive(Debug, Clone, Copy)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.put(item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buf.copy_to_bytes(buf.remaining())))
    }
}
