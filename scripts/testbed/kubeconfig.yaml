apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "https://10.99.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: u, user: {token: @TOKEN@}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
