//! Parses the rule of a Traefik router into hosts and path prefixes.

use shoal_types::spec::Route;

const MAX_BYTES: usize = 4096;
const MAX_DEPTH: usize = 16;

/// One alternative of a rule. An empty string means that the rule does not constrain that part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Target<'a> {
    pub(super) host: &'a str,
    /// Without a trailing slash.
    pub(super) path: &'a str,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RuleError {
    #[error("{0} is not supported: use Host and PathPrefix, joined by && and ||")]
    Matcher(String),
    #[error("expected {0}, as in Host(`example.com`) && PathPrefix(`/api`)")]
    Syntax(&'static str),
    #[error("&& can only join one Host with one PathPrefix")]
    Conjunction,
    #[error("each alternative of the rule needs a Host")]
    NoHost,
    #[error(
        "a rule has at most {MAX_BYTES} bytes, {MAX_DEPTH} levels of parentheses and {} alternatives",
        Route::MAX_PER_SERVICE
    )]
    TooLarge,
}

type Targets<'a> = Result<Vec<Target<'a>>, RuleError>;

pub(super) fn parse(rule: &str) -> Targets<'_> {
    if rule.len() > MAX_BYTES {
        return Err(RuleError::TooLarge);
    }
    let mut parser = Parser(rule);
    let targets = parser.alternatives(0)?;
    if !parser.0.trim().is_empty() {
        return Err(RuleError::Syntax("&& or ||"));
    }
    if targets.iter().any(|target| target.host.is_empty()) {
        return Err(RuleError::NoHost);
    }
    Ok(targets)
}

/// Returns whether a `HostRegexp` matches every host: `.+`, or `{name:.+}` in Traefik 2.
fn matches_all(pattern: &str) -> bool {
    let named = pattern
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}')?.split_once(':'));
    let named = named.filter(|(name, _)| !name.contains('}'));
    let pattern = named.map_or(pattern, |(_, pattern)| pattern);
    matches!(pattern, ".+" | ".*" | "^.+$" | "^.*$")
}

/// The rest of the rule.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn accept(&mut self, token: &str) -> bool {
        let rest = self.0.trim_start().strip_prefix(token);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn require(&mut self, token: &'static str) -> Result<(), RuleError> {
        self.accept(token)
            .then_some(())
            .ok_or(RuleError::Syntax(token))
    }

    fn alternatives(&mut self, depth: usize) -> Targets<'a> {
        let mut targets = self.conjunction(depth)?;
        while self.accept("||") {
            targets.extend(self.conjunction(depth)?);
        }
        if targets.len() > Route::MAX_PER_SERVICE {
            return Err(RuleError::TooLarge);
        }
        Ok(targets)
    }

    fn conjunction(&mut self, depth: usize) -> Targets<'a> {
        let either = |a: &'a str, b: &'a str| match (a, b) {
            ("", one) | (one, "") => Ok(one),
            _ => Err(RuleError::Conjunction),
        };
        let mut targets = self.operand(depth)?;
        while self.accept("&&") {
            let others = self.operand(depth)?;
            if targets.len() * others.len() > Route::MAX_PER_SERVICE {
                return Err(RuleError::TooLarge);
            }
            for a in std::mem::take(&mut targets) {
                for b in &others {
                    let (host, path) = (either(a.host, b.host)?, either(a.path, b.path)?);
                    targets.push(Target { host, path });
                }
            }
        }
        Ok(targets)
    }

    fn operand(&mut self, depth: usize) -> Targets<'a> {
        if self.accept("!") {
            return Err(RuleError::Matcher("!".to_owned()));
        }
        let targets = if !self.accept("(") {
            self.matcher()?
        } else if depth < MAX_DEPTH {
            self.alternatives(depth + 1)?
        } else {
            return Err(RuleError::TooLarge);
        };
        self.require(")")?;
        Ok(targets)
    }

    /// Parses a matcher up to its closing parenthesis. In Traefik 2, a matcher can list several alternatives.
    fn matcher(&mut self) -> Targets<'a> {
        let call = self.0.split_once('(');
        let call = call.filter(|(name, _)| name.trim().chars().all(|c| c.is_ascii_alphabetic()));
        let (name, rest) = call.ok_or(RuleError::Syntax("a matcher"))?;
        let name = name.trim();
        let is_host = name.eq_ignore_ascii_case("Host");
        let is_regexp = name.eq_ignore_ascii_case("HostRegexp");
        if !is_host && !is_regexp && !name.eq_ignore_ascii_case("PathPrefix") {
            return Err(RuleError::Matcher(name.to_owned()));
        }
        self.0 = rest;
        let mut targets = Vec::new();
        loop {
            let quote = ["`", "\""].into_iter().find(|quote| self.accept(quote));
            let quoted = quote.and_then(|quote| self.0.split_once(quote));
            let (value, rest) = quoted.ok_or(RuleError::Syntax("a value in backticks"))?;
            self.0 = rest;
            // These characters have a meaning in a route. The route's parser checks the others.
            let mut target = Target::default();
            if is_regexp {
                if !matches_all(value) {
                    return Err(RuleError::Matcher(
                        "a HostRegexp other than `.+`".to_owned(),
                    ));
                }
                target.host = Route::CATCH_ALL;
            } else if is_host && !value.is_empty() && !value.contains([',', ':', '/', '*']) {
                target.host = value;
            } else if !is_host && value.starts_with('/') && !value.contains([',', ':']) {
                target.path = value.strip_suffix('/').unwrap_or(value);
            } else {
                return Err(RuleError::Syntax("a plain host name or path"));
            }
            targets.push(target);
            if !self.accept(",") {
                return Ok(targets);
            }
        }
    }
}
