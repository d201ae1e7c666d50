//! The limits that keep one client from using up the server's memory or capacity.

pub(crate) mod back_pressure;
pub mod connection_throttle;
pub(crate) mod contest;
pub(crate) mod name;
pub(crate) mod rate;
pub(crate) mod share;
