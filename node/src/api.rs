//! HEADER

pub mod admin;
pub mod http;
pub mod reload;
pub mod service;
