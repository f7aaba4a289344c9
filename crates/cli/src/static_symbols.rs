//! Lets a static program find getrandom(2).
//!
//! The `getrandom` crate looks that function up with dlsym(3), which finds nothing in a static
//! glibc. The crate then opens `/dev/urandom`, and fails in the router and the DNS resolver, whose
//! root directory is empty. Unlike the crate's `--cfg getrandom_backend`, this replacement does not
//! depend on the flags of the build.

#![expect(unsafe_code, reason = "replaces a weak symbol of the C library")]

use std::{
    ffi::{CStr, c_char, c_void},
    ptr,
};

#[unsafe(no_mangle)]
unsafe extern "C" fn dlsym(_library: *mut c_void, name: *const c_char) -> *mut c_void {
    // SAFETY: dlsym(3) requires a NUL-terminated name.
    if unsafe { CStr::from_ptr(name) } == c"getrandom" {
        nix::libc::getrandom as *mut c_void
    } else {
        ptr::null_mut()
    }
}
