"""Starts Gitea and npm's oidc-provider, and fills in their sign-in forms."""

import json
import os
import pathlib
import subprocess
import tempfile

from browser import wait_for

CACHE = pathlib.Path(os.environ["CACHE"])
GITEA = "http://team:password1@localhost:3000"
# Its ID tokens have no address, so Shoal must ask for the user's information.
OIDC_PROVIDER = """
import Provider from "oidc-provider";
new Provider("http://localhost:4000", {
  clients: [{ client_id: "shoal", client_secret: "secret", redirect_uris: [process.argv[1]] }],
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: ["ops"] }) }),
}).listen(4000);
"""


def request(url, **body):
    options = ["--json", json.dumps(body)] if body else []
    return json.loads(subprocess.run(["curl", "-fs", "--noproxy", "*", url, *options], capture_output=True, check=False).stdout or "null")


def start(stack, command, directory, url):
    """Runs a provider until `stack` closes, and returns its issuer."""
    process = stack.enter_context(subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    return wait_for(url, lambda: request(f"{url}/.well-known/openid-configuration"))["issuer"]


def start_gitea(stack, callback):
    """Returns the issuer, the client's ID and its secret. The user team@example.com is in the group ops."""
    script = pathlib.Path(__file__).resolve().parents[1] / "cluster/programs/gitea.sh"
    issuer = start(stack, ["sh", script, CACHE], stack.enter_context(tempfile.TemporaryDirectory()), GITEA)
    request(f"{GITEA}/api/v1/orgs", username="ops")
    client = request(f"{GITEA}/api/v1/user/applications/oauth2", name="shoal", redirect_uris=[callback], confidential_client=True)
    return issuer, client["client_id"], client["client_secret"]


def start_oidc_provider(stack, callback):
    return start(stack, ["node", "--input-type=module", "-e", OIDC_PROVIDER, callback], CACHE / "npm", "http://localhost:4000"), "shoal", "secret"


def sign_in(browser):
    for selector, text in [("[name=user_name], [name=login]", "team"), ("[name=password]", "password1")]:
        browser.click(selector)
        browser.type(text)
    browser.navigate(lambda: browser.press("Enter"))
    browser.follow("#authorize-app, .login-submit")
