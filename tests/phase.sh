# Sourced by the test scripts.

# phase NAME COMMAND...: runs the command, prints how long it took, and returns its exit status.
phase() {
    local name=$1 start=$SECONDS status=0 result=passed
    shift
    echo "=== $name"
    "$@" || { status=$? result=FAILED; }
    printf '=== %s: %s in %d:%02d\n' "$name" "$result" $(((SECONDS - start) / 60)) $(((SECONDS - start) % 60))
    return "$status"
}
