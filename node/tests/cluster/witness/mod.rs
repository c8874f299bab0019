//! Witness processes, fed with chains that the tests sign with all voters' keys.

mod chain;
mod crashes;
mod files;
mod following;
mod limits;
mod messages;
mod process;
