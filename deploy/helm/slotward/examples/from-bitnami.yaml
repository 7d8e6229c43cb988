# For those who come from Bitnami's chart `redis`, with the same name of the release: clients find the service
# RELEASE-redis (ports 6379 and 26379) and the Secret's key redis-password as before. docs/deploy/kubernetes.md says more.
#
#   helm install RELEASE deploy/helm/slotward -f deploy/helm/slotward/examples/from-bitnami.yaml \
#     --set auth.secretName=…
#
# The Secret RELEASE-redis goes with Bitnami's release, unless you made it yourself: copy it first.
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
