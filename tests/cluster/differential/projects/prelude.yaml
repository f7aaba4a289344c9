x-same: &same {image: box, restart: always}
x-new: &new {image: box, restart: always, environment: {V: $V}}
x-pulled: &pulled
  restart: always
  command: sleep 9999
  stop_signal: SIGKILL
  deploy: {placement: {constraints: [node.hostname == node1]}}
x-often: &often {interval: 1s, retries: 120}
x-healthy: &healthy {condition: service_healthy}
x-completed: &completed {condition: service_completed_successfully}
services:
