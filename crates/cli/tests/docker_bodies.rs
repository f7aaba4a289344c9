//! Services, networks, the swarm and its nodes: requests, refusals and output beside those of the docker CLI.

use std::process::Command;

use serde_json::{Value, json};

use crate::recorder::{Recorder, compare_output, compare_refusals, compare_requests};

/// A service as Docker's own types write it, so that passing through them changes nothing.
fn service() -> Value {
    json!({
        "ID": "serviceid", "Version": {"Index": 42},
        "CreatedAt": "2026-01-01T00:00:00Z", "UpdatedAt": "2026-01-01T00:00:00Z",
        "Spec": {
            "Name": "web", "Labels": {"tier": "front", "old": "1"},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "nginx:1", "Labels": {"c": "1"}, "Args": ["x"], "Env": ["A=1", "B=2"],
                    "Init": false, "Hosts": ["1.1.1.1 one uno", "2.2.2.2 two"], "DNSConfig": {"Nameservers": ["9.9.9.9"]},
                    "Mounts": [{"Type": "volume", "Source": "v", "Target": "/v"}],
                    "Isolation": "default", "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN"],
                    "Secrets": [{"File": {"Name": "db", "UID": "0", "GID": "0", "Mode": 292}, "SecretID": "s1", "SecretName": "db"}],
                    "Ulimits": [{"Name": "nofile", "Hard": 20, "Soft": 10}],
                    "Sysctls": {"net.a": "1"}, "Groups": ["g1"],
                    "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 1_000_000_000},
                    "Configs": [{"File": {"Name": "/c", "UID": "0", "GID": "0", "Mode": 292}, "ConfigID": "c1", "ConfigName": "c"}]
                },
                "Resources": {"Limits": {"MemoryBytes": 1_048_576}, "Reservations": {"GenericResources": [
                    {"DiscreteResourceSpec": {"Kind": "GPU", "Value": 1}}]}},
                "Placement": {"Constraints": ["node.role==worker"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}]},
                "Networks": [{"Target": "id-of-front"}],
                "ForceUpdate": 3, "Runtime": "container"
            },
            "Mode": {"Replicated": {"Replicas": 2}},
            "EndpointSpec": {"Mode": "vip", "Ports": [
                {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]}
        },
        "Endpoint": {"Spec": {}}
    })
}

const LINES: &[&str] = &[
    "service create -d alpine",
    "service create -d --name web --replicas 3 --publish 8080:80 nginx:1.27",
    "service create -d pinned",
    "service create -d --no-resolve-image pinned:1 sh -c true",
    "service create -d --name g --mode global -l a=1 -l b --container-label c=2 registry.local:5000/a/b",
    "service create -d -p 53:53/udp -p published=443,target=8443,mode=host -p 9000-9002:9000-9002 alpine",
    "service create -d -p 7000-7001:70 -p 81 alpine",
    "service create -d --mount type=bind,src=/a,dst=/b,ro --mount type=tmpfs,dst=/t,tmpfs-size=1m,tmpfs-mode=1777 alpine",
    "service create -d --mount source=v,target=/d,volume-driver=local,volume-opt=type=nfs,volume-label=a=b,volume-nocopy alpine",
    "service create -d --mount type=bind,src=/a,dst=/b,bind-propagation=rshared,bind-recursive=disabled alpine",
    "service create -d -e A=1 -e FROM_ENV -e NOT_SET -e A=2 --hostname h{{.Task.Slot}} -u 1:1 -w /w alpine",
    "service create -d --env-file ENVFILE -e A=9 alpine",
    "service create -d --limit-cpu 0.5 --limit-memory 64m --limit-pids 10 --reserve-cpu 1/4 --reserve-memory 1.5g alpine",
    "service create -d --generic-resource GPU=2 --constraint node.role==worker --constraint a!=b --placement-pref spread=node.labels.dc --replicas-max-per-node 2 alpine",
    "service create -d --restart-condition on-failure --restart-delay 1s --restart-max-attempts 3 --restart-window 1m alpine",
    "service create -d --restart-max-attempts 0 alpine",
    "service create -d --update-parallelism 2 --update-delay 10s --update-failure-action rollback --update-monitor 1m --update-max-failure-ratio .2 --update-order start-first alpine",
    "service create -d --rollback-parallelism 0 --rollback-delay 0s --rollback-order stop-first alpine",
    "service create -d --health-cmd true --health-interval 1s --health-timeout 2s --health-retries 3 --health-start-period 4s --health-start-interval 5s alpine",
    "service create -d --no-healthcheck --stop-signal SIGINT --stop-grace-period 0s --init --tty --read-only alpine",
    "service create -dp8080:80 -eA=1 -t=false --name a --name b alpine ls -la --name c -- -x",
    "service create -dtp=81 --detach=true -- alpine -x",
    "service create -d --network front --network name=back,alias=x,alias=y,driver-opt=k=v alpine",
    "service create -d --secret db --secret source=tls,target=/tls,uid=1,gid=2,mode=0400 alpine",
    "service create -d --config c --config source=d,target=/d,mode=0440 alpine",
    "service create -d --dns 1.1.1.1 --dns-option ndots:1 --dns-search example.com --host a:1.2.3.4 --host b:::1 alpine",
    "service create -d --cap-add net_admin --cap-drop ALL --ulimit nofile=10:20 --ulimit core=-1 --sysctl net.a=1 --group wheel alpine",
    "service create -d --log-driver json-file --log-opt max-size=1m --endpoint-mode dnsrr --entrypoint sh\\ -c --oom-score-adj 5 alpine",
    "service create -d --mode replicated-job --replicas 5 --max-concurrent 2 alpine",
    "service create -d --mode global-job --isolation default --credential-spec file://x alpine",
    "service create -d --credential-spec config://cred alpine",
    "service update -d web",
    "service update -d --image nginx:2 --no-resolve-image web",
    "service update -d --image pinned:1 --force web",
    "service update -d --replicas 5 --args a\\ b --entrypoint sh web",
    "service update -d --label-add x=1 --label-rm old --container-label-add d=2 --container-label-rm c web",
    "service update -d --env-add A=9 --env-add C=3 --env-rm B web",
    "service update -d --publish-add 8081:81 --publish-rm 80 web",
    "service update -d --publish-add 8080:80 --publish-add target=90,mode=host web",
    "service update -d --mount-add type=bind,src=/a,dst=/b --mount-rm /v web",
    "service update -d --constraint-add a==b --constraint-rm node.role==worker --placement-pref-add spread=b --placement-pref-rm spread=node.labels.a --replicas-max-per-node 3 web",
    "service update -d --network-add name=back,alias=z --network-rm front web",
    "service update -d --secret-add tls --secret-rm db --config-add n --config-rm c web",
    "service update -d --host-add x:3.3.3.3 --host-rm uno --host-rm two:2.2.2.2 web",
    "service update -d --dns-add 1.1.1.1 --dns-rm 9.9.9.9 --dns-search-add a.b --dns-option-add x:1 web",
    "service update -d --cap-add chown --cap-drop net_admin --cap-drop kill web",
    "service update -d --limit-cpu 2 --reserve-memory 1g --generic-resource-add SSD=1 --generic-resource-rm GPU web",
    "service update -d --health-interval 5s --health-retries 2 --stop-grace-period 3s --tty --read-only --init web",
    "service update -d --no-healthcheck --ulimit-add core=1 --ulimit-rm nofile --sysctl-add net.b=2 --sysctl-rm net.a --group-add g2 --group-rm g1 web",
    "service update -d --update-order start-first --rollback-monitor 9s --restart-delay 2s --endpoint-mode dnsrr --log-driver local web",
    "service update -d --rollback web",
    "service rollback -d web",
    "service scale -d web=7",
    "network create -d overlay --attachable --subnet 10.5.0.0/24 -o encrypted ov",
    "network create n",
    "network create --internal --ipv6 --label a=b --subnet 10.6.0.0/16,fd00::/64 --gateway 10.6.0.1 --ip-range 10.6.1.0/24 --aux-address x=10.6.0.9 --ipam-opt k=v n",
    "network create --config-only --scope local --ipv4=false n",
    "network create --config-from base --ingress n",
    "swarm init",
    "swarm init --advertise-addr 1.2.3.4 --listen-addr :4000 --availability drain --default-addr-pool 10.1.2.3/16 --default-addr-pool-mask-length 26 --task-history-limit 2 --cert-expiry 24h --dispatcher-heartbeat 2s --snapshot-interval 5 --max-snapshots 1 --data-path-port 5000",
    "swarm init --force-new-cluster --data-path-addr eth1",
    "swarm join --token t 10.0.0.1:2377",
    "swarm join --token t --advertise-addr eth0:99 --listen-addr 10.0.0.2 --data-path-addr eth1 --availability pause m:1",
    "swarm leave",
    "swarm leave -f",
    "swarm join-token --rotate worker",
    "swarm join-token -q --rotate manager",
    "swarm update --cert-expiry 48h",
    "swarm update --task-history-limit 9 --dispatcher-heartbeat 7s --max-snapshots 2 --snapshot-interval 9",
    "swarm update --autolock=false",
    "node promote w1 w2",
    "node demote m1",
    "node promote m1 w1",
    "node update --role manager --availability drain --label-add a=1 --label-add b --label-rm old w1",
    "node rm w1 w2",
    "node rm --force w1",
    "secret create -l a=b s DATAFILE",
    "config create --template-driver golang c DATAFILE",
];

#[test]
fn the_same_words_make_the_same_requests() {
    compare_requests(&Recorder::start(service()), LINES);
}

const REFUSED: &[&str] = &[
    "service create --mode global --replicas 2 a",
    "service create --mode frob a",
    "service create --max-concurrent 2 a",
    "service create --mode global --replicas-max-per-node 2 a",
    "service create --mode global-job --update-order start-first a",
    "service create --no-healthcheck --health-cmd x a",
    "service create --mount type=bind,src=/a a",
    "service create --publish a:b:c:d a",
    "service create --publish target=x a",
    "service create --secret target=x a",
    "service create --env =x a",
    "service create --label =x a",
    "service create --ulimit nofile=5:1 a",
    "service create --placement-pref x a",
    "service create --generic-resource x a",
    "service create --credential-spec x a",
    "service create --limit-memory 1y a",
    "service create --env-file /does/not/exist a",
    "service create --dns x a",
    "service create --dns-search -x a",
    "service create --secret a --secret a a",
    "service update --replicas 2 --rollback web",
    "service update --generic-resource-rm none web",
    "service update --network-add front web",
    "service scale web",
    "network create --gateway 10.0.0.1 n",
    "network create --subnet 10.0.0.0/8 --subnet 10.1.0.0/16 n",
    "network create --subnet 10.0.0.0/24 --gateway 10.1.0.1 n",
    "swarm init --availability x",
    "swarm join-token frob",
    "swarm join --token t --availability x h:1",
    "swarm join",
    "swarm unlock",
    "swarm unlock-key",
    "swarm ca --cert-expiry 2h",
    "swarm ca --rotate --external-ca protocol=cfssl,url=https://x",
    "swarm update --cert-expiry x",
    "node update --label-rm nope w1",
    "node ls extra",
    "secret inspect",
];

#[test]
fn the_same_words_are_refused_for_the_same_reason() {
    compare_refusals(&Recorder::start(service()), REFUSED);
}

/// The output matches Docker's, except for the program's name.
const SAID: &[&str] = &[
    "swarm init",
    "swarm join --token t 10.0.0.1:2377",
    "swarm leave",
    "swarm join-token worker",
    "swarm join-token manager",
    "swarm join-token -q manager",
    "swarm join-token --rotate worker",
    "swarm update --cert-expiry 48h",
    "swarm ca",
    "node promote w1",
    "node promote m1",
    "node demote m1",
    "node demote w1",
    "node update --availability drain w1",
    "node rm w1 w2",
    "node inspect --pretty w1",
    "node inspect --pretty self",
    "node inspect --format {{.Spec.Role}} m1 w1",
];

#[test]
fn the_same_words_are_answered_in_the_same_words() {
    compare_output(&Recorder::start(service()), SAID);
}

#[test]
fn a_missing_daemon_is_named_with_the_way_out() {
    let output = Command::new(env!("CARGO_BIN_EXE_shoal"))
        .args(["-H", "unix:///nonexistent/shoal.sock", "service", "ls"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "Cannot connect to the Shoal daemon at unix:///nonexistent/shoal.sock. Is the daemon running? Start it with: shoal daemon\n"
    );
}
