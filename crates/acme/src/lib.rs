//! The ACME client, DNS providers, and the CA for local names.
