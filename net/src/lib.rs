//! Wire protocols without I/O: HTTP/1.1, S3, TLS, the peer protocol, NBD and libpq's connection
//! strings. Modules consist of pure functions and state machines. They open no socket and know
//! nothing about the cache.
//!
//! An S3 request passes through [`head`] (parsing), [`target`] (bucket and key), [`operation`]
//! (classification) and [`sigv4`] (authentication). [`chunked`] and [`aws_chunked`] then decode its
//! body, and [`checksum`] verifies it.
#![forbid(unsafe_code)]

mod ascii;
pub mod aws_chunked;
pub mod checksum;
pub mod chunked;
pub mod conditional;
pub mod copy_source;
pub mod date;
pub mod delete_list;
pub mod error;
pub mod form;
pub mod head;
pub mod hop;
pub mod incoming;
pub mod nbd;
pub mod operation;
pub mod peer;
pub mod percent;
pub mod postgres;
pub mod proxy;
pub mod query;
pub mod range;
pub mod response;
pub mod sigv2;
pub mod sigv4;
pub mod target;
pub mod terms;
pub mod tls;

mod sink;

pub use error::{Code, S3Error};
pub use sink::Sink;
