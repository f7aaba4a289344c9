"""Drives the views of a deployed project in Chromium. It has the arguments and the swarm of drive.py."""

import http.client
import json
import os
import pathlib
import re
import subprocess
import tempfile
import urllib.parse

from browser import Browser, wait_for
from drive import API_ADDR, SHOAL, check, go, inspect, shoal, sign_in

MARKUP = "<img src=x onerror=alert(1)>"
COMPOSE = """
name: shop
x-common: &common
  image: busybox:1
  environment: {RELEASE: 'VERSION', DB_PASSWORD: hunter-two}
  stop_grace_period: 0s
services:
  web:
    <<: *common
    command: sh -c 'echo web VERSION is listening; echo ok >/index.html; exec httpd -f -h /'
    pre_start: [{command: sh -c 'echo Applying migration VERSION; test VERSION != 2'}]
    x-routes: ['http://shop.localhost:80']
    deploy: {replicas: 2, update_config: {monitor: 1s}}
  worker:
    <<: *common
    command: sh -c 'echo "job VERSION failed on MARKUP" >&2; exec sleep 1000'
    mem_limit: VERSION00m
    volumes: ['data:/data']
    depends_on: [web]
    deploy: {update_config: {monitor: 1s}}
volumes: {data: {}}
""".replace("MARKUP", MARKUP)


def deploy_versions():
    git = ["git", "-c", "user.name=Developer", "-c", "user.email=developer@example.com"]
    subprocess.run([*git, "init", "--quiet"], check=True)
    for version, subject in enumerate(["Open the shop", "Add an index to orders", f"Escape {MARKUP} in reviews"], 1):
        pathlib.Path("compose.yaml").write_text(COMPOSE.replace("VERSION", str(version)))
        subprocess.run([*git, "add", "."], check=True)
        subprocess.run([*git, "commit", "--quiet", "--author", "Developer <developer@example.com>", "-m", subject], check=True)
        result = subprocess.run([SHOAL, "deploy", "--yes", "--no-check", "--expires", "3d"], capture_output=True, text=True)
        assert (result.returncode != 0) == (version == 2), result


def check_sizes(browser, name):
    for width, scheme in [(360, "light"), (1280, "dark"), (1280, "light")]:
        browser.emulate(width, 800, scheme)
        check(browser, f"project-{name}-{scheme}")
    assert "hunter-two" not in browser.evaluate("document.body.innerHTML")


def visit(browser, address):
    browser.open(urllib.parse.urljoin(browser.evaluate("location.href"), address))


def choose(browser, name, value):
    browser.evaluate(f"""{{
        const field = document.querySelector('#filters [name={name}]');
        field.value = {json.dumps(value)};
        field.dispatchEvent(new Event('input', {{ bubbles: true }}));
    }}""")


def wait_for_tasks(browser, names):
    shown = "[...new Set([...document.querySelectorAll('#log b')].map((name) => name.textContent))].sort().join(' ')"
    browser.wait(f"document.querySelector('#log').ariaBusy === 'false' && {shown} === '{names}'")


def wait_until_live(number, release):
    wait_for("the rollback", lambda: shoal("project", "history", "--format", "{{.Number}} {{.Status}}").startswith(f"{number} live"))
    for service in ["shop_web", "shop_worker"]:
        assert f"RELEASE={release}" in inspect("service", service, ".Spec.TaskTemplate.ContainerSpec.Env")


def stack_and_service(browser):
    for _ in range(20):
        connection = http.client.HTTPConnection("127.0.0.1")
        connection.request("GET", "/", headers={"Host": "shop.localhost"})
        assert connection.getresponse().status == 200
    go(browser, "projects")
    browser.follow("tbody th a")
    browser.wait_text(".brand", inspect("node", "self", ".Description.Hostname"))
    browser.wait_text("#services", "0% errors")
    browser.wait_text("#deployment-2", "Live")
    browser.wait_text("#expiry", "days")
    browser.wait_text("#volumes [data-label=Size]", "B")
    check_sizes(browser, "stack")

    browser.follow("#services a[href$=shop_web]")
    browser.wait_text("#facts", "p95")
    browser.wait_text("#variables", "DB_PASSWORD")
    assert not browser.evaluate("document.querySelector('#ended table').checkVisibility()")
    check_sizes(browser, "service")
    browser.click("#ended summary")
    browser.wait("document.querySelector('#ended table').checkVisibility()")


def logs(browser):
    browser.call("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
    visit(browser, "stack-logs?name=shop")
    for text in ["web 1 is listening", f"job 3 failed on {MARKUP}"]:
        browser.wait_text("#log", text)
    check_sizes(browser, "logs")

    choose(browser, "service", "worker")
    wait_for_tasks(browser, "worker.1")
    choose(browser, "service", "")
    browser.press("/")
    browser.type("(LISTENING")
    browser.wait_text("#log-error", "Failed to read")
    check_sizes(browser, "logs-error")
    browser.type(")")
    wait_for_tasks(browser, "web.1 web.2")

    choose(browser, "until", "2020-01-01T09:00")
    wait_for_tasks(browser, "")
    assert "until=2020-01-01T00" in browser.evaluate("location.search")
    visit(browser, "")
    browser.wait("document.querySelector('#filters [name=until]').value === '2020-01-01T09:00'")
    choose(browser, "last", "1h")
    choose(browser, "replica", "2")
    wait_for_tasks(browser, "web.2")

    browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=os.getcwd())
    browser.click("#download [type=submit]")
    file = pathlib.Path("shop.log")
    lines = wait_for("the download", lambda: file.exists() and file.read_text().splitlines())
    assert [line.split(" ", 1)[1] for line in lines] == ["web.2 | web 1 is listening", "web.2 | web 3 is listening"], lines


def rollback(browser):
    browser.follow(".tabs a[href^=deployments]")
    browser.wait_text("#deployment-2 .name", MARKUP)
    for number, text in [("2", "Applying migration 3"), ("1.1", "Failed, undone")]:
        browser.click(f"[id='deployment-{number}'] summary")
        browser.wait_text("details[open]", text)
    check_sizes(browser, "deployments")

    browser.follow("#deployment-1 > a")
    browser.wait_text("#reply .output", "worker")
    check_sizes(browser, "rollback")
    shoal("service", "update", "--detach", "--env-add", "EDITED=yes", "shop_web")
    browser.click("#confirm")
    browser.wait_text("#reply", "no longer the one that you saw")

    browser.follow("#confirm")
    browser.open("about:blank")
    wait_until_live(3, release=1)


def rollback_with_tokens(browser):
    """The daemon runs these rollbacks, with the permissions of each token."""
    roles = {"ci": ["deploy", "--stack", "shop"], "reader": ["read"], "blog": ["deploy", "--stack", "blog"]}
    tokens = {name: shoal("token", "create", "--role", *role, name) for name, role in roles.items()}

    def open_plan(name):
        browser.open(f"https://{API_ADDR}/ui/change?job=roll-back&name=shop&item=2")
        sign_in(browser, tokens[name])

    open_plan("ci")
    browser.wait("!!document.querySelector('#confirm')")
    form = browser.evaluate("new URLSearchParams(new FormData(document.querySelector('#job'))).toString()")
    browser.follow("[action=sign-out] button")
    for name in ["reader", "blog"]:
        open_plan(name)
        assert browser.count("#confirm") == 0
        post = f"fetch('action', {{ method: 'POST', body: '{form}&key=' + localStorage['session-key'] }})"
        notice = browser.evaluate(post + ".then((response) => response.text())")
        assert {"reader": "requires the deploy role", "blog": "not found"}[name] in notice, notice
        browser.follow("[action=sign-out] button")

    open_plan("ci")
    browser.wait("!!document.querySelector('#confirm')")
    browser.follow("#confirm")
    browser.wait_text("#result", "Done.")
    browser.follow("#continue")
    browser.wait_text("#deployment-4", "deployed by token ci")
    wait_until_live(4, release=3)


def maintenance_and_outage(browser):
    visit(browser, "stack?name=shop")
    shoal("project", "maintenance", "on")
    browser.wait_text("#maintenance-shop", "503")
    check_sizes(browser, "maintenance")
    shoal("project", "maintenance", "off")

    shoal("node", "update", "--availability", "drain", inspect("node", "self", ".ID"))
    for container in shoal("ps", "--quiet").split():
        subprocess.run([SHOAL, "kill", container], capture_output=True)
    browser.wait_text("#outage", "shop_web")
    browser.follow("#outage a[href$=shop_web]")
    browser.wait_text(".badge.bad", "Down")
    check_sizes(browser, "outage")


def main():
    deploy_versions()
    server = subprocess.Popen([SHOAL, "web"], stdout=subprocess.PIPE, text=True)
    try:
        with Browser("--ignore-certificate-errors") as browser:
            browser.emulate(1280, 800, "light")
            browser.open(re.search(r"http://\S+", server.stdout.readline())[0])
            for step in [stack_and_service, logs, rollback, rollback_with_tokens, maintenance_and_outage]:
                step(browser)
            assert {urllib.parse.urlsplit(url).hostname for url in browser.requests} == {"127.0.0.1"}, browser.requests
    finally:
        server.kill()
    print("done")


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    main()
