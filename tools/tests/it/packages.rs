//! The Python and TypeScript packages, installed into empty projects.
