#!/bin/sh
# The main process of a unit whose instance runs in a shared proxy. protocol.py has the lines.
# It is a shell, because that takes 0.1 MB, and the smallest Python 4.
#
# Descriptors: 3 is the proxy, 4 the instance's log, and 5 systemd. The arguments start a successor.
cat <&4 >&2 3>&- 5>&- &
for name in TERM INT QUIT HUP USR1 USR2; do
  # shellcheck disable=SC2064 # each has its own name
  trap "is_signalled=1; echo signal SIG$name >&3" "$name"
done
code=
while is_signalled=; read -r word rest <&3 || [ "$is_signalled" ]; do
  case $word in
    notify) printf %s "$rest" >&5 ;;
    sync) echo synced >&3 ;;
    succeed) printf %s "$rest" | "$@" || echo started 0 >&3 ;;
    kill) kill -KILL "$rest" ;;
    exit) code=$rest ;;
  esac
done
wait
[ -z "$code" ] || exit "$code"
# As after a crash, so that systemd starts the unit again at once.
echo "weft: the shared proxy has ended" >&2
kill -KILL $$
