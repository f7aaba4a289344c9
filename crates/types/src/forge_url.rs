//! Reads the address of a repository as a forge shows it, in its clone box or in the browser.

use crate::git::{GitSource, InvalidSource};

/// The parts of a page's path between the repository and the branch, on GitLab, Gitea, GitHub and
/// Bitbucket.
const MARKERS: [&str; 7] = [
    "/-/tree/",
    "/-/blob/",
    "/src/branch/",
    "/src/tag/",
    "/tree/",
    "/blob/",
    "/src/",
];

/// Returns the source, and the user name that an HTTP address had.
pub fn parse(text: &str) -> Result<(GitSource, String), InvalidSource> {
    let text = text.trim().trim_start_matches("git clone ");
    let Some((scheme @ ("http" | "https"), rest)) = text.split_once("://") else {
        return Ok((text.parse()?, String::new()));
    };

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').ok_or(InvalidSource::Url)?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if user.contains(':') {
        return Err(InvalidSource::Login);
    }

    // The fragment of a page is an anchor, such as `#readme`.
    let (path, fragment) = if !fragment.is_empty() && query.is_empty() {
        (path.to_owned(), fragment.to_owned())
    } else {
        page(path).unwrap_or_else(|| (path.to_owned(), azure_fragment(query)))
    };
    Ok((
        format!("{scheme}://{host}/{path}#{fragment}").parse()?,
        decode(user),
    ))
}

/// Splits the path of a page into the repository and `BRANCH:DIRECTORY`.
fn page(path: &str) -> Option<(String, String)> {
    let (start, _) = path.match_indices('/').nth(1)?;
    let found = MARKERS
        .iter()
        .filter_map(|marker| Some((start + path[start..].find(marker)?, marker)));
    let (at, marker) = found.min_by_key(|(at, _)| *at)?;

    let mut names: Vec<&str> = path[at + marker.len()..].split('/').collect();
    match names.last()?.rsplit_once('.') {
        Some((_, "git")) => return None,
        Some((_, "yaml" | "yml")) => drop(names.pop()),
        _ => {}
    }
    let (branch, directory) = names.split_first()?;
    Some((
        format!("{}.git", &path[..at]),
        decode(&format!("{branch}:{}", directory.join("/"))),
    ))
}

fn azure_fragment(query: &str) -> String {
    let value = |key: &str| query.split('&').find_map(|pair| pair.strip_prefix(key));
    let reference = value("version=GB").or_else(|| value("version=GT"));
    decode(&format!(
        "{}:{}",
        reference.unwrap_or_default(),
        value("path=").unwrap_or_default()
    ))
}

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::git::Refs;

    #[test]
    fn clone_boxes_and_pages_name_the_repository() {
        for (typed, expected) in [
            ("team/app.git ", "team/app.git"),
            ("team/app?tab=readme-ov-file#readme", "team/app"),
            (
                "team/app/tree/main/src/my%20shop",
                "team/app.git#main:src/my shop",
            ),
            (
                "team/app/blob/main/shop/compose.yaml",
                "team/app.git#main:shop",
            ),
            ("a/b/app/-/tree/live?ref_type=heads", "a/b/app.git#live"),
            ("team/app/src/branch/main/shop", "team/app.git#main:shop"),
            ("team/app/src/main/", "team/app.git#main"),
            (
                "org/p/_git/app?path=%2Fshop&version=GBlive",
                "org/p/_git/app#live:shop",
            ),
            ("a/b/src/app.git", "a/b/src/app.git"),
            ("team/tree/app#v*", "team/tree/app#v*"),
        ] {
            let (source, user) = parse(&format!("https://me@git.test/{typed}")).unwrap();
            assert_eq!(source.to_string(), format!("https://git.test/{expected}"));
            assert_eq!(user, "me");
        }
        assert_eq!(parse("https://me:pw@git.test/a"), Err(InvalidSource::Login));
    }

    #[test]
    fn a_pattern_selects_the_highest_release() {
        let names = [
            "tags/v1.9.0",
            "tags/v1.10.0",
            "tags/v10.0",
            "tags/v11.0-rc1",
            "heads/v12",
        ];
        let refs = Refs::parse(
            &names
                .map(|name| format!("{:040}\trefs/{name}", 0))
                .join("\n"),
        );

        for (pattern, tag) in [
            ("v*", "v10.0"),
            ("*", "v10.0"),
            ("v1.*", "v1.10.0"),
            ("v1*", "v1.10.0"),
        ] {
            assert_eq!(refs.full_name(pattern).unwrap(), format!("refs/tags/{tag}"));
        }
        refs.full_name("v11*").unwrap_err();
    }
}
