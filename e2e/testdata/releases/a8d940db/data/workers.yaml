version: 1
workers:
  - name: enricher
    token_sha256: 30f9ea581bc97986d51f435be0501f43c55b436fb35629b8108396b275a3ea87
    leases: [{tenant_id: tenant, target_id: "work*"}]
