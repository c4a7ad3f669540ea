# A made-up shop whose parts keep talking, for the live map. Its web service also tries the database, which a policy forbids.
version: "3.8"
x-part: &part
  image: busybox
  stop_grace_period: 0s
  command:
    - sh
    - -c
    - |
      [ -z "$$PORT" ] || nc -ll -p $$PORT -e head -c $$BYTES /dev/zero &
      while sleep 1; do for to in $$CALLS; do nc -w1 $${to%:*} $${to#*:} >/dev/null; done; done
services:
  web:
    <<: *part
    environment: { PORT: 80, BYTES: 20000, CALLS: "api:8000 db:5432" }
    ports: ["8080:80"]
    networks: [front, back]
    deploy: { replicas: 2 }
  api:
    <<: *part
    environment: { PORT: 8000, BYTES: 9000, CALLS: "db:5432 cache:6379" }
    networks: [front, back]
    deploy:
      replicas: 3
      labels: { pontoon.allow.from: service web on 8000 }
  worker:
    <<: *part
    environment: { CALLS: "db:5432" }
    networks: [back]
  db:
    <<: *part
    environment: { PORT: 5432, BYTES: 60000 }
    networks: [back]
    deploy:
      labels: { pontoon.allow.from: "service api, service worker on 5432" }
  cache:
    <<: *part
    environment: { PORT: 6379, BYTES: 300 }
    networks: [back]
    deploy:
      labels: { pontoon.allow.from: service api on 6379 }
networks:
  front:
  back:
    driver_opts: { encrypted: "" }
