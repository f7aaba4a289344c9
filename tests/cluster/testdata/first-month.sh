#!/usr/bin/env bash
# A team's routine jobs with examples/django on three servers. project/first_month_slow.rs runs each
# function on the laptop, in the project's directory.
set -euo pipefail

# has TEXT COMMAND...: the command succeeds and prints the text
has() {
    local output status=0
    output=$("${@:2}" 2>&1) || status=$?
    printf '$ %s\n%s\n' "${*:2}" "$output"
    [[ $status = 0 && $output = *"$1"* ]] || { echo "expected: $1"; return 1; }
}
fails() { ! "$@"; }
eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || break
        sleep 1
    done
    "$@"
}
visit() { curl -sSi --max-time 40 --cacert ~/ca.pem --resolve "$1:443:${2:-10.200.7.1}" "https://$1/"; }
commit() { git add --all && git -c user.name=Tester -c user.email=tester@example.com commit --quiet --message "$1"; }
# in_ci FILE COMMAND...: runs in a checkout that has a token, but no .env and no context
in_ci() (
    checkout=$(mktemp -d)
    git clone --quiet . "$checkout/notes"
    cd "$checkout/notes"
    set -a
    # shellcheck disable=SC1090 # the output of "shoal ci enable"
    . "$1"
    HOME=$checkout "${@:2}"
)

install() {
    shoal node add --no-check root@node1 root@node2 root@node3
    shoal import "$DJANGO" debian-django
    shoal import "$PROGRAMS" debian-programs
    shoal build --quiet --target python --tag python:3.13-slim "$BASES"
    shoal build --quiet --target postgres --tag postgres:17 "$BASES"
}

deploy() {
    printf 'DB_PASSWORD=production-password\nSECRET_KEY=production-key\nDOMAIN=notes.test\n' >.env
    git init --quiet
    commit 'Add <b>notes</b>'
    has 'Applying notes.0001' shoal deploy --yes --no-check
    eventually shoal router ca >~/ca.pem
    eventually has 'HTTP/2 200' visit notes.test
    has web.2 shoal project ps
    has 'Add <b>notes</b>' shoal project history
    has 'Applying notes.0001' shoal project history 1
}

variables() {
    shoal project env set --from-file .env
    shoal project env set LOG_LEVEL=debug SECRET_KEY=second-key
    has debug shoal project exec web printenv LOG_LEVEL
    has second-key shoal project exec worker cat /run/secrets/secret_key
    has LOG_LEVEL shoal project env ls
}

one_off() {
    shoal project scale worker=0
    shoal project run worker python manage.py shell -c 'from notes.models import Note; Note.objects.create(text="first note")'
    has debug shoal project run worker printenv LOG_LEVEL
    shoal project scale worker=1
    eventually has 'first note (words: 2)' visit notes.test
}

forward() {
    shoal project forward db 5432 &
    trap 'kill $!' EXIT
    eventually has 'first note' psql postgres://postgres:production-password@127.0.0.1 -c 'table notes_note'
}

maintenance() {
    shoal project maintenance on --message 'Back <soon>'
    has 'Back &lt;soon&gt;' visit notes.test
    shoal project restart web
    shoal project maintenance off
    has 'first note' visit notes.test
}

staging() {
    printf 'DB_PASSWORD=staging-password\nSECRET_KEY=staging-key\nDOMAIN=staging.test\n' >.env.staging
    shoal deploy --env staging --yes --no-check
    eventually has 'HTTP/2 200' visit staging.test
    has staging-key shoal project --env staging exec web cat /run/secrets/secret_key
    shoal project --env staging rm --volumes --yes
    fails has staging shoal volume ls --cluster
}

two_ci_jobs() {
    shoal ci enable --allow image=python --allow image=postgres >~/ci
    echo '<p>Second version</p>' >>notes/templates/index.html
    commit 'Change the page'
    in_ci ~/ci shoal deploy --lock-wait --yes --no-check &
    in_ci ~/ci shoal deploy --lock-wait --yes --no-check
    wait $!
    has 'Second version' visit notes.test
    has second-key shoal project exec web cat /run/secrets/secret_key
    has 'token ci-notes' shoal project history
}

preview() {
    shoal ci enable --stack 'pr-*' --stack-expires 7d --allow image=python --allow image=postgres >~/previews
    in_ci ~/previews env DB_PASSWORD=preview SECRET_KEY=preview shoal deploy --env preview -p pr-12 --yes --no-check
    eventually has 'HTTP/2 200' visit pr-12.notes.localhost
    in_ci ~/previews fails shoal project -p notes env set LOG_LEVEL=off
    in_ci ~/previews shoal project -p pr-12 rm --volumes --yes
    fails has pr-12 shoal volume ls --cluster
}

interruption() {
    echo '<p>Third version</p>' >>notes/templates/index.html
    shoal deploy --yes --no-check &
    eventually has running shoal project history
    kill -9 $!
    shoal deploy --lock-wait --yes --no-check
    has 'Third version' visit notes.test
    has interrupted shoal project history
}

restart_servers() {
    has 'notes_db waits' shoal node reboot --all --yes
    has 'first note' visit notes.test
    has 'Applying notes.0001' shoal project logs --since 1d --grep 'Applying \w+'
}

lost_server() {
    shoal backup init "$BUCKET" --recovery-file ~/notes.recovery
    shoal backup run notes_data

    home=$(shoal volume ls --cluster --filter name=notes_data --format '{{.Home}}')
    ssh "root@$home" 'touch /broken; systemctl reboot'
    eventually has down shoal node inspect --format '{{.Status.State}}' "$home"
    other=$((${home#node} % 3 + 1))
    shoal volume restore notes_data --from latest
    eventually has 'first note' visit notes.test "10.200.7.$other"
}

"$@"
