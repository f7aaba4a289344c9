//! Converts the middlewares `compress`, `errors`, `headers`, `forwardauth` and `ratelimit` to route options.

use std::collections::BTreeMap;

use shoal_types::spec::ProxyOptions;

use super::labels::Label;
use crate::convert::{error::Result, options::invalid};

pub(super) const TYPES: [&str; 5] = ["compress", "errors", "forwardauth", "headers", "ratelimit"];

const SSL_REDIRECT: &str = "headers.sslredirect";
const ONLY_LOGIN_PAGE: &str = "errors can only show the login page of forwardauth, with service, query and status=401 or 401-403; use x-error-pages for other pages";

/// The fields of `headers` that turn a fixed header on.
const SWITCHES: [(&str, &str); 3] = [
    ("browserxssfilter", "X-XSS-Protection: 1; mode=block"),
    ("contenttypenosniff", "X-Content-Type-Options: nosniff"),
    ("framedeny", "X-Frame-Options: DENY"),
];
/// The fields of `headers` that hold a header's value.
const VALUES: [(&str, &str); 6] = [
    ("contentsecuritypolicy", "Content-Security-Policy"),
    (
        "contentsecuritypolicyreportonly",
        "Content-Security-Policy-Report-Only",
    ),
    ("custombrowserxssvalue", "X-XSS-Protection"),
    ("customframeoptionsvalue", "X-Frame-Options"),
    ("permissionspolicy", "Permissions-Policy"),
    ("referrerpolicy", "Referrer-Policy"),
];

/// The labels of one middleware, by the lowercase rest of their key, such as `ratelimit.burst`.
pub(super) type Fields<'a> = BTreeMap<String, Label<'a>>;

/// Adds the options of one middleware to `proxy`. Fails for a field that is not implemented.
pub(super) fn apply(fields: &Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let mut fields = fields.clone();
    if let Some(label) = fields.remove("compress") {
        proxy.compress |= label.flag()?;
    }
    headers(&mut fields, proxy)?;
    hsts(&mut fields, proxy)?;
    forward_auth(&mut fields, proxy)?;
    login_page(&mut fields, proxy)?;
    rate_limit(&mut fields, proxy)?;
    // These have no effect on an HTTPS router; see `check_plain`.
    flag(&mut fields, SSL_REDIRECT)?;
    fields.remove("headers.sslhost");

    let Some((field, label)) = fields.pop_first() else {
        return Ok(());
    };
    Err(label.unsupported(match field.split('.').next() {
        Some("compress") => "compress has no settings: use compress=true",
        Some("errors") => ONLY_LOGIN_PAGE,
        Some("forwardauth") => "forwardauth needs address, and can have addAuthCookiesToResponse, authResponseHeaders, maxResponseBodySize and trustForwardHeader",
        Some("ratelimit") => "ratelimit needs average, and can have period and burst",
        _ => "headers can only set response headers, such as customResponseHeaders.NAME and stsSeconds",
    }))
}

/// Fails if the middleware forbids plain HTTP.
pub(super) fn check_plain(fields: &Fields<'_>) -> Result<()> {
    match fields.get(SSL_REDIRECT) {
        Some(label) if label.flag()? => {
            Err(label.unsupported("its router needs the label tls=true"))
        }
        _ => Ok(()),
    }
}

fn set(proxy: &mut ProxyOptions, label: Label<'_>, option: &str) -> Result<()> {
    proxy.set(option).map_err(|error| invalid(label.key, error))
}

/// Removes a boolean field, and returns its value.
fn flag(fields: &mut Fields<'_>, field: &str) -> Result<bool> {
    fields.remove(field).map_or(Ok(false), Label::flag)
}

fn headers(fields: &mut Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let mut lines = Vec::new();
    for (field, name) in VALUES {
        let label = fields.remove(&format!("headers.{field}"));
        let label = label.filter(|label| !label.value.is_empty());
        lines.extend(label.map(|label| (label, format!("{name}: {}", label.value))));
    }
    for (field, line) in SWITCHES {
        if let Some(label) = fields.remove(&format!("headers.{field}"))
            && label.flag()?
        {
            lines.push((label, line.to_owned()));
        }
    }
    fields.retain(|field, label| {
        let name = field.strip_prefix("headers.customresponseheaders.");
        lines.extend(name.map(|name| (*label, format!("{name}: {}", label.value))));
        name.is_none()
    });

    // The first value of a header wins, because the first middleware sees a response last.
    for (label, line) in lines {
        let name = line.split(':').next().unwrap_or_default();
        if !proxy
            .headers
            .iter()
            .any(|(other, _)| other.eq_ignore_ascii_case(name))
        {
            set(proxy, label, &format!("header={line}"))?;
        }
    }
    Ok(())
}

fn hsts(fields: &mut Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let subdomains = flag(fields, "headers.stsincludesubdomains")?;
    let preload = flag(fields, "headers.stspreload")?;
    // This field sends the header over plain HTTP too, where browsers ignore it.
    flag(fields, "headers.forcestsheader")?;
    let Some(label) = fields.remove("headers.stsseconds") else {
        return Ok(());
    };

    let seconds = label.value.parse::<u32>();
    let seconds = seconds.map_err(|_| invalid(label.key, "expected a number of seconds"))?;
    if seconds > 0 && proxy.hsts.is_none() {
        proxy.hsts = Some(seconds);
        (proxy.hsts_subdomains, proxy.hsts_preload) = (subdomains, preload);
    }
    Ok(())
}

fn forward_auth(fields: &mut Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let Some(address) = fields.remove("forwardauth.address") else {
        return Ok(());
    };
    if proxy.forward_auth.is_some() {
        return Err(address.unsupported("a router can use forwardauth once"));
    }

    set(proxy, address, &format!("forward-auth={}", address.value))?;
    // The cluster's trusted proxies decide which headers count.
    flag(fields, "forwardauth.trustforwardheader")?;
    // These limit Traefik's buffers. The router buffers neither body.
    for field in ["forwardauth.maxbodysize", "forwardauth.maxresponsebodysize"] {
        if let Some(size) = fields.remove(field)
            && size.value.parse::<i64>().is_err()
        {
            return Err(invalid(size.key, "expected a number of bytes"));
        }
    }

    for (field, option) in [
        (
            "forwardauth.addauthcookiestoresponse",
            "forward-auth-cookie",
        ),
        ("forwardauth.authresponseheaders", "forward-auth-header"),
    ] {
        if let Some(names) = fields.remove(field) {
            for name in names.items() {
                set(proxy, names, &format!("{option}={name}"))?;
            }
        }
    }
    Ok(())
}

fn login_page(fields: &mut Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let Some(status) = fields.remove("errors.status") else {
        return Ok(());
    };
    let is_refusal = status.items().any(|item| item.starts_with("401"))
        && status
            .items()
            .all(|item| matches!(item, "401" | "403" | "401-403"));
    let query = fields.remove("errors.query").filter(|_| is_refusal);
    let (Some(query), Some(_)) = (query, fields.remove("errors.service")) else {
        return Err(status.unsupported(ONLY_LOGIN_PAGE));
    };
    if proxy.forward_auth_page.is_some() {
        return Err(status.unsupported("a router can use errors once"));
    }

    // A page that redirects keeps its status anyway.
    fields.retain(|field, label| field != "errors.statusrewrites.401" || label.value != "302");
    set(proxy, query, &format!("forward-auth-page={}", query.value))
}

fn rate_limit(fields: &mut Fields<'_>, proxy: &mut ProxyOptions) -> Result<()> {
    let Some(average) = fields.remove("ratelimit.average") else {
        return Ok(());
    };
    let (period, burst) = (
        fields.remove("ratelimit.period"),
        fields.remove("ratelimit.burst"),
    );
    if average.value == "0" {
        return Ok(());
    }
    if proxy.rate.is_some() {
        return Err(average.unsupported("a router can use ratelimit once"));
    }

    // Traefik's defaults are a period of one second and a burst of one request.
    set(proxy, average, &format!("rate={}/s", average.value))?;
    proxy.burst = Some(1);
    if let Some(period) = period {
        let unit = if period.value.parse::<u32>().is_ok() {
            "s"
        } else {
            ""
        };
        set(
            proxy,
            period,
            &format!("rate={}/{}{unit}", average.value, period.value),
        )?;
    }
    if let Some(burst) = burst {
        set(proxy, burst, &format!("burst={}", burst.value))?;
    }
    Ok(())
}
