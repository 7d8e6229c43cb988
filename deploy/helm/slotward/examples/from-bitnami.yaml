# Values for migrating from Bitnami's `redis` chart. With the same release name, clients keep using the RELEASE-redis
# Service (ports 6379 and 26379) and the Secret key redis-password. See docs/deploy/kubernetes.md.
#
#   helm install RELEASE deploy/helm/slotward -f deploy/helm/slotward/examples/from-bitnami.yaml \
#     --set auth.secretName=…
#
# Copy the RELEASE-redis Secret first: uninstalling Bitnami's release deletes it, unless you created it yourself.
mode: group
replicas: 3
nameOverride: redis
auth:
  passwordKey: redis-password

# For the chart `redis-cluster` instead:
#mode: cluster
#masters: 3
#replicas: 1
#nameOverride: redis-cluster
