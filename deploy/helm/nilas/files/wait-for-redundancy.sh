# The startup probe of a member with a store. Arguments: the admin URL, and the longest wait in seconds.
# Rolling updates and the disruption budget wait for this pod, and so for complete redundancy. The wait is limited,
# because pods must also serve when a lost store keeps redundancy incomplete.
admin() {
  printf 'Authorization: Bearer %s' "$(cat /etc/nilas/secrets/admin-token)" |
    curl --fail --silent --show-error --insecure --noproxy '*' --max-time 5 --header @- "$1"
}
admin "$1/admin/write-back" | grep -Eq '"is_(redundancy|repair)_complete": *true' && exit 0
started=$(admin "$1/metrics" | sed -n 's/^nilas_start_time_seconds \([0-9]*\).*/\1/p')
[ -n "$started" ] && [ "$(date +%s)" -ge $((started + $2)) ] && exit 0
echo "redundancy is not complete yet; see nilas write-back status"
exit 1
