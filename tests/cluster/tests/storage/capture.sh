# Usage: capture.sh STEP OWN PEER, where OWN and PEER are "files" and "rows".
# Each service stores a number, and continues only after the other has stored it too.
step=$1 own=$2 peer=$3
cd /data || exit

store() {
    if [ "$own" = files ]; then : >"$1/$2"; else echo "$2" >>"$1"; fi
}

case $step in
start)
    if [ "$own" = files ]; then mkdir -p first second; else touch first second; fi
    nc -ll -p 80 -e sh "$0" serve "$own" &
    while sleep 0.2; do nc -w 3 "$peer" 80 -e sh "$0" send "$own"; done
    ;;
serve)
    while read -r number; do store second "$number" && echo; done
    ;;
send)
    number=$({ echo 1; cat first 2>/dev/null || ls first; } | sort -n | tail -n 1)
    while store first "$number" && echo "$number" && read -r -t 5 _; do
        number=$((number + 1))
        touch -c ballast
        sleep 0.01
    done
    ;;
esac
