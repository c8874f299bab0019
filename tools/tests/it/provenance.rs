//! Who wrote what and when, on the command line and over HTTP.
