"""Runs a team's everyday jobs in Chromium with the keyboard alone, and checks each view with axe-core.

    team.py SHOAL HOST [SCREENSHOT_DIRECTORY]

SHOAL_HOST names an empty cluster of one node with the image busybox:1, and a registry listens on port 5000. The other variables are PROVIDER, WIDTH,
CACHE, and HOOK for the URL of a webhook.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import tempfile

import drive
import providers
from browser import Browser, wait_for
from drive import API_ADDR as HOST
from drive import SHOAL, inspect, shoal

AXE = (providers.CACHE / "npm/node_modules/axe-core/axe.min.js").read_text()
IMAGE = "127.0.0.1:5000/app"
COMPOSE = """
x-common: &common
  image: IMAGE
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 4s}}
services:
  web:
    <<: *common
    command: sh -c 'echo listening; echo "VERSION $$GREETING" >/index.html; exec httpd -f -h /'
    environment: {GREETING: '${GREETING:?}'}
    x-routes: ['${DOMAIN}:80']
  db:
    <<: *common
    command: sh -c 'echo row >>/data/rows; exec sleep 10000'
    volumes: ['VOLUME:/data']
volumes: {VOLUME: {}}
""".replace("IMAGE", IMAGE)


def run(script):
    return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def push(version, volume="data"):
    pathlib.Path("compose.yaml").write_text(COMPOSE.replace("VERSION", version).replace("VOLUME", volume))
    run(f"git add compose.yaml; git -c user.name=Test -c user.email=test@example.com commit -qm 'Release {version} <img src=x>'")
    run(f"git push -q {providers.GITEA}/team/shop.git main")


def publish(label):
    run(f"printf 'FROM busybox:1\\nLABEL version={label}' | {SHOAL} build -q -t {IMAGE} -; {SHOAL} push -q {IMAGE}; {SHOAL} rmi {IMAGE}")


def site():
    return run("curl -sk --noproxy '*' https://shop.apps.localhost || true")


class Keyboard(Browser):
    def focus(self, selector):
        """Presses Tab until an element that matches has the focus."""
        self.wait(f"!!document.querySelector({json.dumps(selector)})")
        for _ in range(200):
            if self.evaluate(f"document.activeElement.matches({json.dumps(selector)})"):
                return
            self.press("Tab")
        raise AssertionError(f"Tab does not reach {selector}")

    def activate(self, selector, key="Enter"):
        self.focus(selector)
        self.press(key)

    def go(self, selector):
        self.navigate(lambda: self.activate(selector))

    def fill(self, name, text):
        self.focus(f"[name='{name}']")
        self.type(text)

    def check(self, name):
        drive.check(self, f"team-{name}")
        assert "hunter" not in self.evaluate("document.documentElement.outerHTML"), f"{name} has a hidden value"
        self.evaluate(f"if (!window.axe) {{ {AXE} }}; 0")
        # The page is dimmed while it reconnects, so an audit counts only if the connection lasts.
        [found] = self.wait("""(async () => {
            const root = document.documentElement;
            let isDimmed = "connection" in root.dataset;
            const observer = new MutationObserver(() => (isDimmed = true));
            observer.observe(root, { attributeFilter: ["data-connection"] });
            const { violations } = await axe.run({ preload: false });
            observer.disconnect();
            return !isDimmed && [violations.filter((own) => ["serious", "critical"].includes(own.impact))
                .flatMap((own) => own.nodes.map((node) => [own.id, node.html, node.failureSummary]))];
        })()""")
        assert not found, f"{name}: {found}"

    def section(self, view):
        self.go(f".sidebar nav a[href='{view}']")

    def project(self):
        self.section("projects")
        self.go("th a[href='project?name=shop']")

    def begin(self, job):
        self.go(f"a[href^='change?job={job}']")

    def plan(self):
        self.activate("#ask [type=submit]")
        self.wait("!document.querySelector('#job[aria-busy]')")

    def accept(self):
        while self.count(".hazard input:not(:checked)"):
            self.activate(".hazard input:not(:checked)", " ")

    def confirm(self, job):
        self.wait_text("#reply .command", "shoal ")
        self.check(job)
        self.accept()
        self.go("#confirm")

    def finish(self, job):
        self.wait("!!document.querySelector('#continue.primary')")
        assert self.evaluate("result.textContent").startswith("Done."), self.evaluate("operation.innerText")
        self.check(f"{job}-done")
        self.go("#continue")

    def job(self, job, **fields):
        self.begin(job)
        for name, text in fields.items():
            self.fill(name, text)
        if fields:
            self.plan()
        self.confirm(job)
        self.finish(job)


def create(page):
    page.begin("create")
    page.fill("source", "ssh://git@127.0.0.1:2222/team/shop.git")
    page.fill("target", "shop")
    page.plan()
    page.check("deploy-key")
    providers.request(f"{providers.GITEA}/api/v1/repos/team/shop/keys", title="shoal", key=page.evaluate("reply.querySelector('code').textContent"))

    page.plan()
    page.fill("plain:DOMAIN", "shop.apps.localhost")
    page.fill("hidden:GREETING", "hunter-one")
    page.check("questions")
    # A corrected name withdraws the questions, but the answers return with them.
    page.evaluate("document.querySelector('[name=target]').dispatchEvent(new Event('input', {bubbles: true}))")
    page.plan()
    assert page.evaluate("document.querySelector('[name=\"hidden:GREETING\"]').value") == "hunter-one"
    page.plan()
    page.confirm("create")
    page.wait("operation.textContent.includes('shop_web') && !document.querySelector('#continue.primary')")
    page.finish("create")
    assert site() == "1 hunter-one\n"


def change(page):
    page.begin("set-variable")
    page.fill("item", "GREETING")
    page.fill("value", "hunter-two")
    page.plan()
    page.confirm("set-variable")
    page.open("about:blank")
    wait_for("the change to continue without its tab", lambda: site() == "1 hunter-two\n")
    page.open(f"https://{HOST}")
    page.go("#your-changes a")
    page.finish("set-variable")

    shoal("project", "-p", "shop", "follow", "--interval", "24h", "--yes")
    push("2")
    page.job("deploy-commit")
    assert site() == "2 hunter-two\n"

    image = inspect("service", "shop_web", ".Spec.TaskTemplate.ContainerSpec.Image")
    publish(2)
    page.job("deploy-images")
    assert inspect("service", "shop_web", ".Spec.TaskTemplate.ContainerSpec.Image") != image

    push("3", volume="renamed")
    run(f"! {SHOAL} project -p shop sync 2>&1")
    page.wait_text("#updates", "Review and deploy")
    page.check("project")
    page.begin("decide")
    page.activate("[name=carry-data]", " ")
    page.plan()
    page.confirm("decide")
    page.finish("decide")
    assert site() == "3 hunter-two\n" and shoal("project", "-p", "shop", "exec", "-T", "db", "cat", "/data/rows").count("row") > 1

    page.job("maintenance-on", message="Back soon <b>")
    assert "Back soon &lt;b&gt;" in site()
    page.job("maintenance-off")
    page.job("stop")
    assert "hunter" not in site()
    page.job("start")
    assert site() == "3 hunter-two\n"


def go_back(page):
    os.mkdir("../backups")
    shoal("backup", "init", os.path.abspath("../backups"), "--recovery-file", "../recovery", "--yes")
    page.job("backup")

    page.go("#tabs a[href^=deployments]")
    page.wait_text("#deployments", "team@example.com")
    page.check("deployments")
    page.go("a[href*='job=roll-back']")
    page.confirm("roll-back")
    page.finish("roll-back")
    page.wait_text(".deployment:has(.state.good)", "Rollback")
    assert site() == "2 hunter-two\n"

    page.go("#tabs a[href^=restore-points]")
    page.check("points")
    page.go("#points td a")
    page.check("restore")
    page.accept()
    page.go("#points [type=submit]")
    page.wait_text("#restore", "was completed")
    assert site() == "3 hunter-two\n"


def operate(page):
    page.go("#tabs a[href^=project-logs]")
    page.fill("grep", "listen")
    page.wait_text(".filtered #log", "listening")
    page.check("logs")
    page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=os.path.abspath("downloads"))
    page.activate("#download [type=submit]")
    wait_for("the download", lambda: any("listening" in file.read_text() for file in pathlib.Path("downloads").glob("*.log")))

    page.section("services")
    page.go("th a[href$=shop_web]")
    page.check("service")
    page.go("a[href^=shell]")
    page.wait_text("#screen", "#")
    page.type("echo $((6 * 7))x\r")
    page.wait_text("#screen", "42x")
    page.check("shell")
    page.press("Escape", shift=True)

    page.go(".crumbs a[href$=shop_web]")
    page.job("scale-service", replicas="2")
    assert inspect("service", "shop_web", ".Spec.Mode.Replicated.Replicas") == "2"

    drive.create("nightly", ["--mode", "replicated-job", "--schedule", "0 3 29 2 *"], "busybox:1", "true")
    for service, action, notice in [("shop_web", "restart", "Restarting"), ("nightly", "run", "Started run 1")]:
        page.section("services")
        page.go(f"th a[href$={service}]")
        page.activate(f"[data-open^={action}]")
        page.check(action)
        page.activate("dialog[open] [type=submit]")
        page.wait_text("#notices", notice)


def administer(page):
    page.section("alerts")
    page.job("add-alert", target="chat", url=os.environ["HOOK"])
    page.job("test-alert")
    page.section("team")
    page.job("add-member", target="dev@example.com", projects="shop, blog")
    assert "blog,shop" in shoal("team", "ls")

    page.section("./")
    drive.create("broken", ["--restart-delay", "100ms", "--restart-max-attempts", "4"], "busybox:1", "false")
    page.wait_text(".problem", "broken")
    # Chromium cancels its requests when a container's network interface appears.
    wait_for("the last restart", lambda: shoal("service", "ps", "broken", "--format", "{{.DesiredState}}").split() == ["Shutdown"] * 5)
    page.check("overview")
    for view in [*drive.LISTS, "alerts", "team"]:
        page.section(view)
        if view == "projects":
            page.wait_text("[data-label=Memory]", "B")
        page.check(view)
    page.job("remove-member")
    assert "dev@" not in shoal("team", "ls")

    page.project()
    page.begin("remove")
    page.activate("[name=volumes]", " ")
    page.plan()
    page.fill("confirm", "shop")
    page.confirm("remove")
    page.finish("remove")
    assert not shoal("volume", "ls", "--quiet")


def main(stack):
    os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
    callback = f"https://{HOST}/ui/callback"
    issuer, client, secret = providers.start_gitea(stack, callback)
    if os.environ["PROVIDER"] != "gitea":
        issuer, client, secret = providers.start_oidc_provider(stack, callback)
    shoal("team", "enable", HOST)
    run(f"! echo wrong | {SHOAL} team provider {issuer} --client-id {client}")
    run(f"echo {secret} | {SHOAL} team provider {issuer} --client-id {client} --scope groups")
    shoal("team", "add", "group:ops", "--role", "admin")

    providers.request(f"{providers.GITEA}/api/v1/user/repos", name="shop", private=True)
    run("git init -qb main shop")
    os.chdir("shop")
    push("1")
    publish(1)

    width, page = int(os.environ["WIDTH"]), stack.enter_context(Keyboard("--ignore-certificate-errors"))
    page.emulate(width, 800, "light" if width > 500 else "dark")
    page.open(f"https://{HOST}/ui/stacks")
    page.check("sign-in")
    page.go("a[href=login]")
    providers.sign_in(page)
    page.wait_text("h1", "Projects")
    # Only the provider's own pages have had a chance to cause these.
    page.errors.clear()

    for step in [create, change, go_back, operate, administer]:
        step(page)
    page.go("[action=sign-out] button")
    assert "team@example.com" not in shoal("token", "ls")


if __name__ == "__main__":
    with contextlib.ExitStack() as resources:
        main(resources)
