version: 1
workers:
  - name: enricher
    token_sha256: ca5349056bfe99ee4a09223708b21cf685452e3866d3b283565e3535cd4d9684
    leases: [{tenant_id: tenant, target_id: "work*"}]
