//! Limits that keep a Dockerfile from exhausting the daemon's memory, stack or threads. All are listed in `docs/limits.md`; those of
//! variable expansion are in [`shoal_engine::image::words`].

/// Bytes of a Dockerfile.
pub const DOCKERFILE_MAX: u64 = 16 << 20;
/// Bytes of a `.dockerignore`.
pub(crate) const IGNORE_FILE_MAX: u64 = 1 << 20;
/// Bytes of all instructions, without comments and here-documents.
pub(crate) const INSTRUCTION_BYTES_MAX: usize = 2 << 20;
/// Instructions of a Dockerfile, and steps of a build including `ONBUILD` triggers.
pub(crate) const INSTRUCTIONS_MAX: usize = 10_000;
pub(crate) const STAGES_MAX: usize = 1_000;
/// Target platforms of one build.
pub(crate) const PLATFORMS_MAX: usize = 16;
/// Sources, here-documents or repeated flags of one instruction.
pub(crate) const OPERANDS_MAX: usize = 1_000;
/// Bytes of the variables, labels, ports, volumes and triggers of one stage.
pub(crate) const SETTINGS_MAX: usize = 4 << 20;
/// The deepest stack that overlayfs mounts.
pub(crate) const LAYERS_MAX: usize = 500;
/// Steps of one build that run at the same time. Others wait.
pub(crate) const PARALLEL_STEPS: usize = 32;
/// Paths that the wildcards of one source reach through symbolic links, which may form loops.
pub(crate) const LINKED_MATCHES_MAX: usize = 100_000;
/// Bytes of memory for the paths that the sources of one instruction name.
pub(crate) const FILE_LIST_MAX: usize = 256 << 20;
/// Warnings reported for each check.
pub(crate) const WARNINGS_MAX: usize = 50;

/// A limit was exceeded. Holds the name of the limited items, and the limit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("too many {0}: the limit is {1}")]
    Count(String, usize),
    #[error("{0} exceed the limit of {1} MiB")]
    Size(String, usize),
}

/// Fails if there are more than `limit` of `things`.
pub(crate) fn check_count(count: usize, limit: usize, things: &str) -> Result<(), LimitError> {
    if count > limit {
        return Err(LimitError::Count(things.to_owned(), limit));
    }
    Ok(())
}

/// Fails if `things` take more than `limit` bytes, a multiple of one MiB.
pub(crate) fn check_size(bytes: usize, limit: usize, things: &str) -> Result<(), LimitError> {
    if bytes > limit {
        return Err(LimitError::Size(things.to_owned(), limit >> 20));
    }
    Ok(())
}
