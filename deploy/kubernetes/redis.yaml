# A patch that serves the Redis protocol at tercet:6379, in the single layout. The layout applies only to a new cluster.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tercet
spec:
  template:
    spec:
      containers:
        - name: tercet
          env:
            - { name: TERCET_RESP, value: "0.0.0.0:6379" }
            - { name: TERCET_RESP_LAYOUT, value: single }
          ports:
            - { name: redis, containerPort: 6379 }
---
apiVersion: v1
kind: Service
metadata:
  name: tercet
spec:
  ports:
    - { name: redis, port: 6379 }
