"""Drives every view and action of the web page in Chromium, on a desktop and at 360 px.

    drive.py SHOAL API_ADDR [SCREENSHOT_DIRECTORY]

SHOAL_HOST names an empty swarm of one node that has the image busybox:1, serves API_ADDR and samples usage every second.
"""

import re
import subprocess
import sys
import urllib.parse

from browser import Browser, wait_for

SHOAL, API_ADDR, *SCREENSHOTS = sys.argv[1:]
HOSTILE = "\"'><img src=x onerror=alert(1)><script>alert(2)</script>&amp;" + "W" * 80
LISTS = ["projects", "services", "routes", "nodes", "volumes", "runs", "events"]


def shoal(*arguments):
    return subprocess.run([SHOAL, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def create(name, options, *command):
    shoal("service", "create", "--detach", "--no-resolve-image", "--stop-grace-period", "0s", "--name", name, *options, *command)


def create_services():
    script = 'echo "$0"; echo "to stderr" >&2; while sleep 1; do echo tick; done'
    options = ["--label", f"com.docker.stack.namespace={HOSTILE}", "--update-monitor", "2s", "--update-delay", "2s"]
    create("app", options, "busybox:1", "sh", "-c", script, HOSTILE)
    options = ["--label", "com.docker.stack.namespace=shop", "--route", "web.localhost:80", "--mount", "source=data,target=/data"]
    create("web", options, "shoal/hello")
    create("nightly", ["--mode", "replicated-job", "--schedule", "0 3 29 2 *"], "busybox:1", "true")
    create("broken", ["--restart-delay", "100ms", "--restart-max-attempts", "4"], "busybox:1", HOSTILE)


def inspect(kind, name, field):
    return shoal(kind, "inspect", "--format", "{{" + field + "}}", name)


def check(browser, name):
    """Checks what must hold in every view."""
    width = browser.evaluate("innerWidth")
    for directory in SCREENSHOTS:
        browser.screenshot(f"{directory}/{name}-{width}.png", whole_page=True)
    assert browser.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is wider than {width} px"
    assert browser.count("h1") == 1, name
    assert browser.count("main img:not(.brand img), body script, [style], [onerror]") == 0, f"{name} has injected markup"
    ids = browser.evaluate("[...document.querySelectorAll('[id]')].map((element) => element.id)")
    assert len(ids) == len(set(ids)), f"{name} has duplicate IDs: {ids}"
    for node in browser.call("Accessibility.getFullAXTree")["nodes"]:
        if node.get("role", {}).get("value") in ("button", "link", "textbox", "searchbox", "spinbutton", "image", "dialog"):
            assert node["ignored"] or node["name"]["value"], f"{name} has a control without a name: {node}"
    assert not browser.errors, browser.errors


def go(browser, view):
    browser.follow(f".sidebar nav a[href='{view}']")


def open_service(browser, name):
    go(browser, "services")
    browser.follow(f"th a[href='service?name={name}']")


def act(browser, action, command, notice):
    browser.click(f"[data-open^={action}]")
    browser.wait_text("dialog[open] code", command)
    check(browser, action)
    browser.click("dialog[open] [type=submit]")
    dismiss(browser, notice)


def dismiss(browser, notice):
    browser.wait_text("#notices", notice)
    browser.wait("!document.querySelector('dialog[open]')")
    browser.evaluate("document.querySelector('#notices [data-close]')?.click()")


def empty_views(browser):
    browser.wait_text("main", "No projects")
    check(browser, "empty")
    for view in ["projects", "services", "routes", "volumes", "runs"]:
        go(browser, view)
        browser.wait_text(".empty code", "shoal ")
        check(browser, f"empty-{view}")
    go(browser, "./")


def lists(browser):
    go(browser, "./")
    browser.wait_text(".problem", "broken")
    browser.wait_text(".problem code", "shoal ")
    check(browser, "overview")
    for view, text in zip(LISTS, [HOSTILE, "nightly", "web.localhost", "Leader", "data", "0 3 29 2 *", "broken"]):
        go(browser, view)
        browser.wait_text("tbody", text)
        check(browser, view)
    browser.open(urllib.parse.urljoin(browser.evaluate("location.href"), "problems"))
    browser.wait_text(".problem", "broken")
    check(browser, "problems")

    go(browser, "projects")
    browser.follow("th a[href*=img]")
    browser.wait_text("h1", HOSTILE)
    browser.wait_text("tbody", "app")
    check(browser, "stack")

    go(browser, "services")
    browser.press("/")
    browser.type("nigh")
    browser.wait("document.querySelectorAll('tbody tr').length === 1")
    browser.type(HOSTILE)
    browser.wait_text(".empty", "nigh" + HOSTILE)
    check(browser, "no-matches")

    for address, text in [("service?name=" + urllib.parse.quote(HOSTILE), "Not found"), ("nowhere", "Not found")]:
        browser.open(urllib.parse.urljoin(browser.evaluate("location.href"), address))
        browser.wait_text("h1", text)
        check(browser, "not-found")


def sorting(browser):
    go(browser, "services")
    for first in ["app", "web"]:
        browser.follow("thead a[href$=name]")
        assert browser.evaluate("document.querySelector('tbody th a').textContent") == first


def service_actions(browser):
    open_service(browser, "broken")
    browser.wait_text("#tasks", "<img src=x")
    check(browser, "failing-service")

    open_service(browser, "app")
    browser.wait("document.querySelectorAll('.curve[d*=L]').length === 3")
    check(browser, "service")
    browser.follow(".segments a[href$=day]")
    browser.wait_text(".segments [aria-current]", "24 hours")

    # Scaling uses only the keyboard.
    wait_for("the focus", lambda: browser.press("Tab") or browser.evaluate("document.activeElement.matches('[data-open^=scale]')"))
    browser.press("Enter")
    browser.type("2")
    browser.wait_text("dialog[open] code", "shoal service scale app=2")
    check(browser, "scale")
    browser.press("Enter")
    dismiss(browser, "app")
    browser.wait_text("#facts", "2/2")

    forced = ".Spec.TaskTemplate.ForceUpdate"
    before = inspect("service", "app", forced)
    browser.click("[data-open^=restart]")
    browser.press("Escape")
    assert browser.count("dialog[open]") == 0 and inspect("service", "app", forced) == before
    act(browser, "restart", "shoal service update --force app", "Restarting app")
    browser.wait_text("#rollout", "of 2 tasks up to date")
    check(browser, "rollout")
    browser.wait("!document.querySelector('#rollout')")
    assert inspect("service", "app", forced) != before
    act(browser, "rollback", "shoal service rollback app", "Rolling back app")
    browser.wait_text("#facts", "Rolled back")
    assert inspect("service", "app", forced) == before
    shoal("service", "scale", "--detach", "app=1")
    browser.wait_text("#facts", "1/1")

    open_service(browser, "nightly")
    runs = browser.count("#runs tbody tr")
    act(browser, "run", "shoal service run nightly", "Started run")
    browser.wait(f"document.querySelectorAll('#runs .good').length === {runs + 1}")
    check(browser, "job")
    go(browser, "runs")
    browser.wait_text("#list", "Succeeded")


def logs_and_shell(browser):
    open_service(browser, "app")
    browser.follow(".tabs a[href^=logs]")
    browser.wait_text("#log samp", HOSTILE)
    browser.wait_text("#log .stderr", "to stderr")
    browser.wait(f"document.querySelectorAll('#log .line').length > {browser.count('#log .line')}")
    check(browser, "logs")

    browser.follow(".tabs a[href^=service]")
    browser.follow("#tasks a[href^=shell]")
    browser.wait_text("#screen", "#")
    browser.type(r"printf '\033[31m<img src=%s>\033[m\n' $((6 * 7))")
    browser.press("Enter")
    browser.wait_text("#screen .f1", "<img src=42>")
    check(browser, "shell")
    browser.type("echo $((6 * 8)); sleep 1000")
    browser.press("Enter")
    browser.wait_text("#screen", "48")
    browser.click("[data-key='Control+c']")
    browser.wait_text("#screen", "^C")
    browser.press("Escape", shift=True)
    assert browser.evaluate("document.activeElement.id") != "keys"
    browser.click("#screen")
    browser.type("seq 1001 1200; exit")
    browser.press("Enter")
    browser.wait("document.querySelector('#terminal').dataset.state === 'closed'")
    browser.wait_text("#screen", "1001")
    assert browser.evaluate("document.querySelector('#screen').scrollTop") > 0
    check(browser, "ended-shell")
    browser.follow("#reconnect")
    browser.wait("document.querySelector('#terminal')?.dataset.state === 'open'")


def node_actions(browser):
    go(browser, "nodes")
    act(browser, "drain", "shoal node update --availability drain", "Draining")
    browser.wait_text("tbody", "Drained")
    assert inspect("node", "self", ".Spec.Availability") == "drain"
    browser.follow("tbody th a")
    act(browser, "activate", "shoal node update --availability active", "Activated")
    browser.wait_text("#facts", "Active")
    browser.wait_text("#tasks .good", "Running")
    check(browser, "node")


def sign_in(browser, token):
    browser.wait_text("h1", "Sign in")
    browser.click("[name=token]")
    browser.type(token)
    browser.navigate(lambda: browser.press("Enter"))


def tokens(browser):
    # The API address has no certificate until the first token exists.
    reader = shoal("token", "create", "--role", "read", "reader")
    browser.open(f"https://{API_ADDR}/")
    sign_in(browser, HOSTILE)
    browser.wait_text("[role=alert]", "token")
    check(browser, "sign-in")

    sign_in(browser, reader)
    open_service(browser, "web")
    assert browser.count("[data-open], a[href^=shell]") == 0
    check(browser, "reader")
    shoal("token", "rm", "reader")

    sign_in(browser, shoal("token", "create", "--role", "deploy", "--stack", "shop", "ci"))
    go(browser, "services")
    assert browser.evaluate("[...document.querySelectorAll('tbody th a')].map((link) => link.textContent)") == ["web"]
    assert browser.count("a[href=nodes]") == 0
    browser.follow("tbody th a")
    browser.wait("!!document.querySelector('[data-open^=restart]')")
    browser.follow("[action=sign-out] button")
    browser.wait_text("h1", "Sign in")
    shoal("token", "rm", "ci")


def main():
    server = subprocess.Popen([SHOAL, "web"], stdout=subprocess.PIPE, text=True)
    try:
        link = re.search(r"http://\S+", server.stdout.readline())[0]
        with Browser("--ignore-certificate-errors") as browser:
            browser.emulate(1280, 800, "light")
            browser.open(link)
            empty_views(browser)
            overview = browser.evaluate("location.href")
            create_services()
            browser.wait_text("#services", "nightly")
            sorting(browser)
            backgrounds = set()
            for size in [(1280, 800, "light"), (360, 740, "dark")]:
                browser.emulate(*size)
                browser.open(overview)
                backgrounds.add(browser.evaluate("getComputedStyle(document.body).backgroundColor"))
                for step in [lists, service_actions, logs_and_shell, node_actions, tokens]:
                    step(browser)
            assert len(backgrounds) == 2

            browser.open(overview)
            cookies = browser.call("Network.getCookies")["cookies"]
            browser.call("Network.clearBrowserCookies")
            browser.open(link)
            browser.wait_text("h1", "This link has expired")
            check(browser, "link-used")
            browser.call("Network.setCookies", cookies=cookies)
            browser.open(overview)
            server.kill()
            browser.wait("document.querySelector('.disconnected').checkVisibility()")
            check(browser, "disconnected")

            hosts = {urllib.parse.urlsplit(url).netloc for url in browser.requests}
            assert hosts == {urllib.parse.urlsplit(link).netloc, API_ADDR}, hosts
    finally:
        server.kill()
    print("done")


if __name__ == "__main__":
    main()
