//! The archive that the members hold together, with real nodes and real archive peers.

mod consortium;
mod development;
mod forgery;
mod full_tier;
mod growing;
mod guards;
