# Apply this directory with `kubectl apply -k`. The pods also need the Secrets ringrift-voters and ringrift-join.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ringrift
resources:
  - voters.yaml
  - followers.yaml
images:
  # Replace newName and newTag with the image that you have pushed.
  - name: ringrift-cluster
    newName: registry.example/ringrift-cluster
    newTag: 0.10.0
