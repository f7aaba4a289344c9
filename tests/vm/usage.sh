# shellcheck shell=bash
# The part of host.sh that samples containers with cgroup v2.

sampling() {
    local metrics
    shoal run -d --name spin --cpus 0.05 --memory 32m busybox /bin/sh -c 'while :; do :; done' >/dev/null
    is_throttled() { shoal stats --history hour --format '{{.Throttled}} {{.MemUsage}}' spin | grep -Eq '^([5-9][0-9]|100)% [1-9]'; }
    until_ok "the history has the throttling and the memory" is_throttled
    metrics=$(curl -fsS --unix-socket /run/shoal/shoal.sock http://shoal/metrics | grep 'name="spin"')
    has "the metrics have the memory limit" "$(grep '^container_spec_memory_limit_bytes' <<<"$metrics")" "} 33554432"
    ok "the metrics have the anonymous memory" grep -q '^container_memory_rss.*} [1-9]' <<<"$metrics"
    shoal rm -f spin >/dev/null
}
