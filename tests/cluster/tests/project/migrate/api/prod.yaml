services:
  cache:
    environment: {MODE: live}
    volumes: ["cache:/cache"]
volumes:
  cache: {labels: {team: a}}
