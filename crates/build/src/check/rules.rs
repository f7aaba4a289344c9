//! The Dockerfile checks, with Docker's names for them.

/// One check.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    pub name: &'static str,
    pub about: &'static str,
    /// The page that explains it, relative to [`PAGES`].
    page: &'static str,
}

const PAGES: &str = "https://docs.docker.com/go/dockerfile/rule";

impl Rule {
    pub fn url(&self) -> String {
        format!("{PAGES}/{}/", self.page)
    }
}

macro_rules! rules {
    ($($id:ident $name:literal $page:literal $about:literal)*) => {
        $(pub(super) const $id: &Rule = &Rule { name: $name, about: $about, page: $page };)*
    };
}

rules! {
    CASING "ConsistentInstructionCasing" "consistent-instruction-casing"
        "All commands within the Dockerfile should use the same casing (either upper or lower)"
    STAGE_CASING "StageNameCasing" "stage-name-casing"
        "Stage names should be lowercase"
    AS_CASING "FromAsCasing" "from-as-casing"
        "The 'as' keyword should match the case of the 'from' keyword"
    GAP "NoEmptyContinuation" "no-empty-continuation"
        "An instruction should not contain an empty continuation line"
    DUPLICATE "DuplicateStageName" "duplicate-stage-name"
        "Stage names should be unique"
    RESERVED "ReservedStageName" "reserved-stage-name"
        "Reserved words should not be used as stage names"
    JSON "JSONArgsRecommended" "json-args-recommended"
        "JSON arguments recommended for ENTRYPOINT/CMD to prevent unintended behavior related to OS signals"
    MAINTAINER "MaintainerDeprecated" "maintainer-deprecated"
        "MAINTAINER is deprecated; use a label for the author of an image"
    FROM_ARG "UndefinedArgInFrom" "undefined-arg-in-from"
        "FROM command must use declared ARGs"
    FROM_DEFAULT "InvalidDefaultArgInFrom" "invalid-default-arg-in-from"
        "Default value for global ARG results in an empty or invalid base image name"
    FROM_PLATFORM "FromPlatformFlagConstDisallowed" "from-platform-flag-const-disallowed"
        "FROM --platform flag should not use a constant value"
    TARGET_PLATFORM "RedundantTargetPlatform" "redundant-target-platform"
        "Setting platform to predefined $TARGETPLATFORM in FROM is redundant as this is the default behavior"
    WORKDIR "WorkdirRelativePath" "workdir-relative-path"
        "Relative workdir without an absolute workdir declared within the build can have unexpected results if the base image changes"
    VARIABLE "UndefinedVar" "undefined-var"
        "Variables should be defined before their use"
    SEVERAL "MultipleInstructionsDisallowed" "multiple-instructions-disallowed"
        "Multiple instructions of the same type should not be used in the same stage"
    LEGACY "LegacyKeyValueFormat" "legacy-key-value-format"
        "Legacy key/value format with whitespace separator should not be used"
    SECRET "SecretsUsedInArgOrEnv" "secrets-used-in-arg-or-env"
        "Sensitive data should not be used in the ARG or ENV commands"
}
