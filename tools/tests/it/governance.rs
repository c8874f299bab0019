//! Changes of organisations, namespaces, parameters and roles on real networks.
