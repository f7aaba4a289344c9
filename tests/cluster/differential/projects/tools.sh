#!/bin/sh
# The programs of the test image. Each one is a link to this file.

# Appends the service's name and version to the file `log` in each directory.
record() {
    name=$1$V
    shift
    for directory; do echo "$name" >>"$directory/log"; done
}

case ${0##*/} in
serve) # serve NAME [DIRECTORY...]: records the start, and answers HTTP requests with the name.
    trap 'exit 0' TERM
    record "$@"
    echo "$name" >/tmp/index.html
    httpd -f -h /tmp -p "${LISTEN:-80}" &
    wait
    ;;
once) # once NAME [DIRECTORY...]: records the run and exits.
    record "$@"
    ;;
show) # show PATH...: prints the mode, owner and sorted content of each file below the paths.
    find "$@" | sort | while read -r path; do
        content=
        [ ! -f "$path" ] || content=$(sort "$path" | xargs)
        echo "$path($(stat -c '%A %u:%g' "$path")${content:+ $content})"
    done
    ;;
get) # get HOST[:PORT]...: prints each server's response.
    for server; do
        busybox timeout 3 busybox wget -qO- -Y off "http://$server/" 2>/dev/null || echo unreachable
    done
    ;;
writable) # writable DIRECTORY...
    for directory; do
        if file=$(mktemp -p "$directory" 2>/dev/null); then rm "$file" && echo yes; else echo no; fi
    done
    ;;
esac
