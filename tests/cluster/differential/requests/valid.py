"""The valid requests that variations.py varies."""

SECOND = 10**9
LABELS = {"tier": "front"}
IDLE = {"Image": "box", "Cmd": ["sleep", "600"], "HostConfig": {"NetworkMode": "none"}}
HEALTH = {"Test": ["CMD", "true"], "Interval": SECOND, "Timeout": SECOND, "Retries": 2, "StartPeriod": SECOND}
UPDATE = {"Parallelism": 2, "Delay": SECOND, "FailureAction": "continue", "Monitor": SECOND, "MaxFailureRatio": 0.5, "Order": "start-first"}
MOUNTS = [
    {"Type": "bind", "Source": "/tmp", "Target": "/a", "ReadOnly": True, "BindOptions": {"Propagation": "rslave", "NonRecursive": True}},
    {"Type": "volume", "Source": "web", "Target": "/b", "VolumeOptions": {"NoCopy": True, "Labels": LABELS}},
    {"Type": "tmpfs", "Target": "/c", "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o700}},
]

# The fields that have enumerated values.
ENUMERATED = set("Availability CgroupnsMode Condition Driver FailureAction IpcMode Isolation Mode Order Propagation Protocol "
                 "PublishMode Role Runtime Scope StopSignal Type CapAdd CapabilityAdd".split())

CONTAINER = {
    "Image": "box", "Cmd": ["true"], "Env": ["A=1"], "Labels": LABELS, "StopSignal": "SIGINT", "Healthcheck": HEALTH,
    "ExposedPorts": {"80/tcp": {}},
    "HostConfig": {
        "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
        "RestartPolicy": {"Name": "always"}, "Isolation": "default", "IpcMode": "private", "CgroupnsMode": "host",
        "LogConfig": {"Type": "json-file", "Config": {"cache-disabled": "true", "tag": "a"}},
        "SecurityOpt": ["apparmor=docker-default"], "CapAdd": ["CAP_NET_ADMIN"], "Mounts": MOUNTS,
    },
}

SERVICE = {
    "Name": "varied", "Labels": LABELS, "Mode": {"Replicated": {"Replicas": 0}}, "UpdateConfig": UPDATE, "RollbackConfig": UPDATE,
    "EndpointSpec": {"Mode": "dnsrr", "Ports": [{"Name": "dns", "Protocol": "udp", "TargetPort": 53, "PublishedPort": 5300, "PublishMode": "host"}]},
    "TaskTemplate": {
        "Runtime": "container", "ForceUpdate": 1,
        "ContainerSpec": {
            "Image": "box:latest", "Labels": LABELS, "Command": ["sleep"], "Args": ["1"], "Hostname": "a", "Env": ["A=1"], "Dir": "/",
            "User": "1", "Groups": ["2"], "Init": True, "TTY": True, "OpenStdin": True, "ReadOnly": True, "StopSignal": "SIGINT",
            "StopGracePeriod": SECOND, "Healthcheck": HEALTH, "Hosts": ["192.0.2.1 a"], "Mounts": MOUNTS, "Isolation": "default",
            "DNSConfig": {"Nameservers": ["127.0.0.1"], "Search": ["example"], "Options": ["ndots:1"]},
            "Privileges": {"AppArmor": {"Mode": "default"}, "Seccomp": {"Mode": "unconfined"}, "NoNewPrivileges": True},
            "Sysctls": {"net.core.somaxconn": "9"}, "CapabilityAdd": ["CAP_NET_ADMIN"], "Ulimits": [{"Name": "nofile", "Soft": 9, "Hard": 99}],
        },
        "Resources": {"Limits": {"NanoCPUs": SECOND, "MemoryBytes": 1 << 26, "Pids": 9}, "Reservations": {"MemoryBytes": 1 << 23}},
        "RestartPolicy": {"Condition": "on-failure", "Delay": SECOND, "MaxAttempts": 2, "Window": SECOND},
        "Placement": {"Constraints": ["node.labels.a==b"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}],
                      "MaxReplicas": 2, "Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
        "LogDriver": {"Name": "local", "Options": {"max-size": "1m", "cache-disabled": "true"}},
    },
}

BRIDGE = {
    "Name": "varied", "Driver": "bridge", "Scope": "local", "Internal": True, "Attachable": True, "Labels": LABELS,
    "Options": {"com.docker.network.driver.mtu": "1400"},
    "IPAM": {"Driver": "default", "Options": {"a": "b"}, "Config": [{"Subnet": "10.77.0.0/24", "IPRange": "10.77.0.0/25", "Gateway": "10.77.0.9"}]},
}
OVERLAY = {**BRIDGE, "Driver": "overlay", "Scope": "swarm"}
SWARM_BRIDGE = {"Name": "varied", "Driver": "bridge", "Scope": "swarm", "Attachable": True}
VOLUME = {"Name": "varied", "Driver": "local", "Labels": LABELS}
CONFIG = {"Name": "varied", "Labels": LABELS, "Data": "YQ==", "Templating": {"Name": "golang"}}
NODE = {"Name": "web", "Labels": LABELS, "Role": "manager", "Availability": "pause"}
SWARM = {
    "Name": "default", "Labels": LABELS, "Orchestration": {"TaskHistoryRetentionLimit": 2},
    "Raft": {"SnapshotInterval": 5000, "KeepOldSnapshots": 1, "LogEntriesForSlowFollowers": 400, "ElectionTick": 20, "HeartbeatTick": 2},
    "Dispatcher": {"HeartbeatPeriod": 9 * SECOND}, "CAConfig": {"NodeCertExpiry": 360000 * SECOND},
}

NAMES = ["_x_default", "-x", ".x", "x.y", "x-", "X", "x y", "x+y", "x@y", "x:y", "é", "/xy", "x" * 64]

# For each list, a value of each filter. The objects `web` and `db` exist, and only `web` has labels.
COMMON = "label=tier=front name=web"
LOCAL_LISTS = {
    "/containers/json?all=1": f"{COMMON} ancestor=box before=db since=web exited=0 expose=80/tcp publish=80/tcp health=none "
                              "is-task=false isolation=default network=none status=running volume=web",
    "/images/json?": "label=tier dangling=false reference=box before=box since=box until=1h",
    "/networks?": f"{COMMON} dangling=true driver=bridge scope=local type=custom",
    "/volumes?": f"{COMMON} dangling=true driver=local",
    "/plugins?": "capability=volumedriver enabled=true",
    "/events?since=1&until=2": "type=container event=start scope=local action=start",
}
SWARM_LISTS = {
    "/services?": f"{COMMON} mode=replicated runtime=container",
    "/tasks?": "label=tier=front service=web desired-state=running desired-state=failed runtime=container runtime=attachment",
    "/nodes?": "role=manager membership=accepted node.label=tier=front",
    "/secrets?": f"{COMMON} names=web",
    "/configs?": COMMON,
}
PRUNES = {
    "containers": "label=tier label!=tier until=1h",
    "networks": "label=tier label!=tier until=1h",
    "volumes": "label=tier label!=tier all=false",
    "images": "label=tier label!=tier until=1h dangling=true",
    "build": "label=tier label!=tier until=1h unused-for=1h id=x parent=x type=regular description=x inuse=true shared=true private=true",
}

# The requests that name an object.
LOOKUPS = {
    "containers": "GET:/json GET:/logs?stdout=1 GET:/changes POST:/start POST:/resize?h=9&w=9 POST:/unpause DELETE:",
    "images": "GET:/json GET:/history DELETE:",
    "networks": "GET: GET:?scope=swarm GET:?scope=local POST:/connect POST:/disconnect DELETE:",
    "volumes": "GET: DELETE: DELETE:?force=1",
    "exec": "GET:/json POST:/resize?h=9&w=9",
    "plugins": "GET:/json DELETE:",
    "services": "GET: GET:/logs?stdout=1 DELETE:",
    "tasks": "GET: GET:/logs?stdout=1",
    "nodes": "GET: DELETE:",
    "secrets": "GET: DELETE:",
    "configs": "GET: DELETE:",
}
