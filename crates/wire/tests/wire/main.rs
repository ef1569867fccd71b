//! Tests of the wire format: round trips, validation errors, and malformed input.

mod arrival;
mod bad_requests;
mod errors;
mod hostile;
mod listings;
mod locks;
mod opaque;
mod records;
mod round_trips;
mod samples;
mod sessions;
mod transactions;
