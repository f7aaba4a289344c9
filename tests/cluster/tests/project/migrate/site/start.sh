#!/bin/sh
# Starts a project and a stack whose tags no longer name the images that run: start.sh ADDRESS
set -eu
cd /srv/site
docker buildx version || export DOCKER_BUILDKIT=0
registry=127.0.0.1:5000
build() { docker build --quiet --build-arg NAME="${1##*/}" --build-arg RELEASE="$2" --tag "$1" .; }
publish() { build "$registry/$1" "$2" && docker push --quiet "$registry/$1"; }

publish rebuilt older
publish pulled current
docker-compose up --detach --build
docker-compose up --detach --build
RELEASE=newer docker-compose build outdated
docker tag $registry/pulled $registry/pulled:kept
publish pulled newer

build agent current
docker swarm init --advertise-addr "$1"
docker service create --quiet --no-resolve-image --name tools_agent --env 'SLOT={{.Task.Slot}}' \
    --label com.docker.stack.namespace=tools --container-label com.docker.stack.namespace=tools agent
build agent newer
