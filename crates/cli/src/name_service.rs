//! Keeps a statically linked glibc from loading NSS modules.
//!
//! glibc loads a shared library for each service in `/etc/nsswitch.conf`, such as `systemd` or
//! `sss`. Those libraries are built for another glibc, and can crash a static program. After a
//! change of root, they would even come from a container. `files` and `dns` are part of glibc
//! itself since version 2.34.

use std::ffi::{CStr, c_char, c_int};

const SERVICES: [(&CStr, &CStr); 6] = [
    (c"hosts", c"files dns"),
    (c"passwd", c"files"),
    (c"group", c"files"),
    (c"initgroups", c"files"),
    (c"services", c"files"),
    (c"protocols", c"files"),
];

/// Overrides `/etc/nsswitch.conf` in a static program. Call it before any thread starts.
#[expect(unsafe_code, reason = "no crate wraps this function of <nss.h>")]
pub(crate) fn use_built_in_services() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    if !cfg!(target_feature = "crt-static") {
        return;
    }
    for (database, services) in SERVICES {
        // SAFETY: both strings are static and NUL-terminated, and no other thread runs a lookup.
        let status = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(status, 0, "failed to configure {database:?} lookups");
    }
}
