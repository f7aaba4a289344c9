//! The web page. It is a client of the API with the viewer's token, and has no privileges of its own.
