apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: web}
spec:
  serviceAccount: frontend
  labels: {app: web}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec:
  host: reviews.default.svc.cluster.local
  subsets:
    - name: v2
      labels: {version: v2}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
    - match:
        - headers:
            x-user: {exact: eva}
      retries: {attempts: 0}
      route:
        - destination: {host: reviews, subset: v2}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-admin}
spec:
  selector: {matchLabels: {app: reviews}}
  action: DENY
  rules:
    - to:
        - operation: {paths: ["/admin*"]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: from-web}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
    - from:
        - source: {principals: [cluster.local/ns/default/sa/frontend]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: corp}
spec:
  selector: {matchLabels: {app: reviews}}
  jwtRules:
    - {issuer: "https://id.example", jwksUri: "https://id.example/jwks"}
