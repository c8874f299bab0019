//! `tx import` of files as people save them.
