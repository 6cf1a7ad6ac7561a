# A stand-in for a device. It reads `look` or `turn NUMBER`, and prints its position. turns.log has one line per turn.
read -r command amount
touch turns.log
case "$command $amount" in
  "look ") ;;
  "turn "[12] | "turn -"[12]) echo "$amount" >> turns.log ;;
  *) echo "expected 'look', or 'turn' with -2, -1, 1 or 2" >&2; exit 2 ;;
esac
awk '{ position += $1 } END { print position + 0 }' turns.log
