//! Replaces the flags in the operations' messages with the controls of the page.

use shoal_project::run::urls;

/// The advice of the command line, and that of the page.
const ADVICE: [(&str, &str); 9] = [
    ("pass --service ", "under Services, select Only "),
    (
        "Pass --stage to leave the services to the next shoal deploy",
        "Select \"Update no service until the next deployment\" to only store the value",
    ),
    ("add --project NAME (Stack)", "enter some under Projects"),
    (
        "If you intend that, add: --accept ",
        "If you intend that, select Try again on the project's page, and confirm it there. Its ID is ",
    ),
    (
        "Fix the error above, and run the same command again.",
        "Fix the error above, and try again.",
    ),
    (
        "Fix the cause above, and run the same command again.",
        "Fix the cause above. If that is a missing DNS record, the address works soon after you have added it, without another deployment.",
    ),
    (urls::ROLLBACK_ADVICE, ""),
    (urls::NO_CHECK_ADVICE, ""),
    (
        "Fix the cause above, or pass --no-check.",
        "Fix the cause above.",
    ),
];

pub(super) fn for_page(message: &str) -> String {
    (ADVICE.iter()).fold(message.to_owned(), |text, (old, new)| {
        text.replace(old, new)
    })
}
